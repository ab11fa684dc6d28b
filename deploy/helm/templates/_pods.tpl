{{/* Parts that the pods share. */}}

{{- define "keelson.pod" -}}
# Kubernetes' variables for a service named etcd begin with ETCD_, and would be taken for settings.
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $key := list "imagePullSecrets" "nodeSelector" "priorityClassName" "serviceAccountName" "tolerations" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the context and a selector. Gives the labels of a pod, as JSON. */}}
{{- define "keelson.podLabels" -}}
{{- $ := index . 0 }}{{ merge (index . 1 | fromJson) $.Values.podLabels ($.Values.commonLabels | default dict) | toJson -}}
{{- end }}

{{/* A pod that is no member. More fields of its spec can follow. */}}
{{- define "keelson.jobPod" -}}
metadata:
  labels: {{ include "keelson.podLabels" (list . (include "keelson.jobSelector" .)) }}
  annotations: {{ toJson .Values.jobAnnotations }}
spec:
  {{- include "keelson.pod" . | nindent 2 }}
{{- end }}

{{- define "keelson.container" -}}
image: {{ include "keelson.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The members' volumes of secrets by their directory in /etc/etcd, as JSON. */}}
{{- define "keelson.secrets" -}}
{{- $secrets := dict -}}
{{- with .Values.auth.existingSecret }}{{ $_ := set $secrets "root" (dict "secretName" .) }}{{ end -}}
{{- with .Values.auth.jwt.existingSecret }}{{ $_ := set $secrets "jwt" (dict "secretName" .) }}{{ end -}}
{{- with .Values.tls.sharedSecret }}{{ $_ := set $secrets "shared" (dict "secretName" .) }}{{ end -}}
{{- range list "client" "peer" -}}
  {{- if eq (include "keelson.tlsSource" (list $ .)) "files" -}}
    {{- $_ := set $secrets . (dict "secretName" (include "keelson.tlsSecret" (list $ .))) -}}
  {{- end -}}
{{- end -}}
{{- /* Pods that are no members mount this volume too, so it has only the CA. */ -}}
{{- if eq (include "keelson.tlsSource" (list . "client")) "derived" -}}
  {{- $ca := dict "key" .Values.tls.client.caFile "path" .Values.tls.client.caFile -}}
  {{- $_ := set $secrets "client" (dict "secretName" .Values.tls.sharedSecret "items" (list $ca)) -}}
{{- end -}}
{{- toJson $secrets -}}
{{- end }}

{{/* These two take such a map of secrets. More items can follow. */}}
{{- define "keelson.mounts" -}}
volumeMounts:
  - {name: tmp, mountPath: /tmp}
  {{- range $volume, $_ := . }}
  - {name: {{ $volume }}, mountPath: /etc/etcd/{{ $volume }}, readOnly: true}
  {{- end }}
{{- end }}
{{- define "keelson.volumes" -}}
volumes:
  - {name: tmp, emptyDir: {}}
  {{- range $volume, $secret := . }}
  - {name: {{ $volume }}, secret: {{ toJson $secret }}}
  {{- end }}
{{- end }}

{{/* Takes the context and the endpoints. Gives the variables with which etcdctl connects. */}}
{{- define "keelson.etcdctl" -}}
- {name: ETCDCTL_ENDPOINTS, value: {{ index . 1 | quote }}}
{{- with (index . 0).Values.tls.client }}
{{- if and .enabled .caFile }}
- {name: ETCDCTL_CACERT, value: /etc/etcd/client/{{ .caFile }}}
{{- end }}
{{- if and .enabled .requireCertificates }}
- {name: ETCDCTL_CERT, value: /etc/etcd/client/{{ .certFile }}}
- {name: ETCDCTL_KEY, value: /etc/etcd/client/{{ .keyFile }}}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the context and the endpoints. Gives a container in which etcdctl logs in as root. More mounts can follow. */}}
{{- define "keelson.rootContainer" -}}
{{- $ := index . 0 }}{{ include "keelson.container" $ }}
resources: {{ empty $.Values.maintenance | ternary $.Values.jobResources $.Values.resources | toJson }}
env:
  {{- include "keelson.etcdctl" . | nindent 2 }}
  {{- if $.Values.auth.existingSecret }}
  # This limits the login, for which a busy member needs more than the default.
  - {name: ETCDCTL_DIAL_TIMEOUT, value: 20s}
  - {name: ETCDCTL_USER, value: root}
  - {name: ETCDCTL_PASSWORD_FILE, value: /etc/etcd/root/{{ $.Values.auth.passwordKey }}}
  {{- end }}
{{ include "keelson.mounts" (pick (include "keelson.secrets" $ | fromJson) "root" "client") }}
{{- end }}

{{/* Parts that the pods of members and jobs share. */}}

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

{{- define "keelson.container" -}}
image: {{ include "keelson.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- define "keelson.jobPod" -}}
metadata:
  labels: {{- merge (include "keelson.jobSelector" . | fromYaml) .Values.podLabels | toYaml | nindent 4 }}
  annotations: {{ toJson .Values.jobAnnotations }}
spec:
  {{- include "keelson.pod" . | nindent 2 }}
{{- end }}

{{/* Takes the context, and "client" or "peer". */}}
{{- define "keelson.tlsSecret" -}}
{{- $ := index . 0 }}{{ $side := index . 1 -}}
{{- (get $.Values.tls $side).existingSecret | default (print (include "keelson.name" $) "-" $side "-tls") | quote -}}
{{- end }}

{{/* The quoted names of the members' secrets by their directory in /etc/etcd, as JSON. */}}
{{- define "keelson.secrets" -}}
{{- $secrets := dict -}}
{{- with .Values.auth.existingSecret }}{{ $_ := set $secrets "root" (quote .) }}{{ end -}}
{{- with .Values.auth.jwt.existingSecret }}{{ $_ := set $secrets "jwt" (quote .) }}{{ end -}}
{{- range list "client" "peer" -}}
  {{- if (get $.Values.tls .).enabled }}{{ $_ := set $secrets . (include "keelson.tlsSecret" (list $ .)) }}{{ end -}}
{{- end -}}
{{- toJson $secrets -}}
{{- end }}

{{/* The variables with which etcdctl uses TLS. */}}
{{- define "keelson.etcdctlTls" -}}
{{- with .Values.tls.client }}
{{- if and .enabled .caFile }}
- {name: ETCDCTL_CACERT, value: /etc/etcd/client/{{ .caFile }}}
{{- end }}
{{- if and .enabled .requireCertificates }}
- {name: ETCDCTL_CERT, value: /etc/etcd/client/{{ .certFile }}}
- {name: ETCDCTL_KEY, value: /etc/etcd/client/{{ .keyFile }}}
{{- end }}
{{- end }}
{{- end }}

{{/* The variables of a member that come from other objects. */}}
{{- define "keelson.envFrom" -}}
envFrom:
  {{- with .Values.archive.credentialsSecret }}
  - secretRef: {name: {{ quote . }}}
  {{- end }}
  - configMapRef: {name: {{ include "keelson.name" . }}-initial-cluster}
{{- end }}

{{/* The mounts with which a container reaches the archive. More can follow. */}}
{{- define "keelson.archiveMounts" -}}
volumeMounts:
  - {name: tmp, mountPath: /tmp}
  {{- if .Values.archive.keySecret }}
  - {name: archive-key, mountPath: /etc/etcd/archive, readOnly: true}
  {{- end }}
  {{- range .Values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{- define "keelson.archiveVolumes" -}}
- {name: tmp, emptyDir: {}}
{{- with .Values.archive.keySecret }}
- {name: archive-key, secret: {secretName: {{ quote . }}}}
{{- end }}
{{- range .Values.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* The arguments of `etcdutl archive` that name the archive. */}}
{{- define "keelson.archiveArguments" -}}
- {{ quote .Values.archive.url }}
{{- if .Values.archive.keySecret }}
- --archive-key-file=/etc/etcd/archive/archive.key
{{- end }}
{{- end }}

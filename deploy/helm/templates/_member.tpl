{{/* The pod template of the members. It does not depend on their number. */}}
{{- define "keelson.memberPod" -}}
{{- $name := include "keelson.name" . -}}
metadata:
  labels: {{ include "keelson.podLabels" (list . (include "keelson.selector" .)) }}
  {{- $annotations := dict "prometheus.io/scrape" (not .Values.monitoring.enabled | toString) "prometheus.io/port" "2381" }}
  annotations: {{ mergeOverwrite $annotations .Values.podAnnotations | toJson }}
spec:
  {{- include "keelson.pod" . | nindent 2 }}
  # The member of a pod that is scaled away has this long to leave the cluster. Others stop after five seconds.
  terminationGracePeriodSeconds: 600
  {{- $selector := dict "matchLabels" (include "keelson.selector" . | fromJson) }}
  {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
  affinity:
    {{- if .Values.affinity }}
    {{- toYaml .Values.affinity | nindent 4 }}
    {{- else if eq .Values.spreading "required" }}
    podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $apart }}]}
    {{- else }}
    podAntiAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $apart }}}]}
    {{- end }}
  {{- $zones := dict "maxSkew" 1 "topologyKey" "topology.kubernetes.io/zone" "whenUnsatisfiable" "ScheduleAnyway" "labelSelector" $selector }}
  topologySpreadConstraints: {{ .Values.topologySpreadConstraints | default (list $zones) | toJson }}
  {{- if and .Values.restore.enabled (not (include "keelson.clusterExists" .)) }}
  {{- $archive := list .Values.archive.url }}
  {{- if .Values.archive.keySecret }}{{ $archive = append $archive "--archive-key-file=/etc/etcd/archive/archive.key" }}{{ end }}
  initContainers:
    # The restore skips an empty archive, so a wrong URL would silently give an empty cluster.
    - name: check-archive
      command: {{ concat (list "/usr/local/bin/etcdutl" "archive" "list") $archive | toJson }}
      {{- include "keelson.memberContainer" . | nindent 6 }}
    - name: restore
      command:
        {{- concat (list "/usr/local/bin/etcdutl" "archive" "restore") $archive | toYaml | nindent 8 }}
        - --if-empty
        {{- /* Another image may be of a release that lacks this option. */}}
        {{- if eq (.Values.image.tag | default .Chart.AppVersion | toString) .Chart.AppVersion }}
        - --to=native
        {{- end }}
        - --name=$(POD_NAME)
        - --data-dir=$(ETCD_DATA_DIR)
        - --initial-cluster=$(ETCD_INITIAL_CLUSTER)
        - --initial-cluster-token=$(ETCD_INITIAL_CLUSTER_TOKEN)
        - --initial-advertise-peer-urls={{ include "keelson.url" (list . "peer" "$(POD_NAME)") }}
        {{- range include "keelson.restoreArguments" . | fromJsonArray }}
        - {{ quote . }}
        {{- end }}
      {{- include "keelson.memberContainer" . | nindent 6 }}
  {{- end }}
  containers:
    - name: etcd
      command: [/usr/local/bin/etcd]
      {{- include "keelson.memberContainer" . | nindent 6 }}
      ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        - {name: metrics, containerPort: 2381}
      # A restart does not help a learner, or a member without a quorum, so only readiness depends on these.
      startupProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 2
        timeoutSeconds: 15
        failureThreshold: 300
        terminationGracePeriodSeconds: 60
      livenessProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 8
        terminationGracePeriodSeconds: 60
      readinessProbe:
        httpGet: {path: /readyz, port: metrics}
        periodSeconds: 5
        timeoutSeconds: 15
        failureThreshold: 3
  {{- include "keelson.volumes" (include "keelson.secrets" . | fromJson) | nindent 2 }}
    {{- with .Values.archive.keySecret }}
    - {name: archive-key, secret: {secretName: {{ quote . }}}}
    {{- end }}
    {{- range .Values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}

{{/* The fields that the containers of a member's pod share. */}}
{{- define "keelson.memberContainer" -}}
{{ include "keelson.container" . }}
resources: {{ toJson .Values.resources }}
env:
  - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: POD_INDEX, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
  - {name: KEELSON_HOLD_URL, value: "http://{{ include "keelson.name" . }}-hold.{{ include "keelson.domain" . }}.:239$(POD_INDEX)"}
  {{- range $variable, $value := include "keelson.settings" . | fromJson }}
  - {name: {{ $variable }}, value: {{ toJson $value }}}
  {{- end }}
  {{- if .Values.tls.client.enabled }}
  # These are for `kubectl exec POD -- etcdctl`.
  {{- include "keelson.etcdctl" (list . (include "keelson.url" (list . "client" "$(POD_NAME)"))) | nindent 2 }}
  {{- end }}
  {{- range .Values.extraEnv }}
  - {{ toJson . }}
  {{- end }}
envFrom:
  {{- with .Values.archive.credentialsSecret }}
  - secretRef: {name: {{ quote . }}}
  {{- end }}
  - configMapRef: {name: {{ include "keelson.name" . }}-members}
  {{- if include "keelson.podsReadServed" . }}
  - configMapRef: {name: {{ include "keelson.name" . }}-served, optional: true}
  {{- end }}
{{ include "keelson.mounts" (include "keelson.secrets" . | fromJson) }}
  - {name: data, mountPath: /var/lib/etcd}
  {{- if .Values.archive.keySecret }}
  - {name: archive-key, mountPath: /etc/etcd/archive, readOnly: true}
  {{- end }}
  {{- range .Values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* The arguments that select the moment of a restore, as JSON. */}}
{{- define "keelson.restoreArguments" -}}
{{- $arguments := list -}}
{{- with .Values.restore.at }}{{ $arguments = append $arguments (print "--at=" .) }}{{ end -}}
{{- with .Values.restore.revision }}{{ $arguments = append $arguments (print "--revision=" (int64 .)) }}{{ end -}}
{{- with .Values.restore.history }}{{ $arguments = append $arguments (print "--history=" .) }}{{ end -}}
{{- toJson $arguments -}}
{{- end }}

{{- define "keelson.memberPodChecksum" -}}
{{- list (include "keelson.memberPod" . | fromYaml) (((.Values.patches).statefulSet).spec).template | toJson | sha256sum -}}
{{- end }}

{{/* The pod template of the members. It does not depend on their number. */}}
{{- define "keelson.memberPod" -}}
{{- $name := include "keelson.name" . -}}
metadata:
  labels: {{- merge (include "keelson.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 4 }}
  {{- $annotations := dict "prometheus.io/scrape" (not .Values.monitoring.enabled | toString) "prometheus.io/port" "2381" }}
  annotations: {{- mergeOverwrite $annotations .Values.podAnnotations | toYaml | nindent 4 }}
spec:
  {{- include "keelson.pod" . | nindent 2 }}
  # A leader hands over before it stops.
  terminationGracePeriodSeconds: 60
  {{- $selector := dict "matchLabels" (include "keelson.selector" . | fromYaml) }}
  {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
  affinity:
    {{- if .Values.affinity }}
    {{- toYaml .Values.affinity | nindent 4 }}
    {{- else if eq .Values.spreading "required" }}
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - {{ toJson $apart }}
    {{- else }}
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm: {{ toJson $apart }}
    {{- end }}
  topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: topology.kubernetes.io/zone
      whenUnsatisfiable: ScheduleAnyway
      labelSelector: {{ toJson $selector }}
  {{- if .Values.restore.enabled }}
  initContainers:
    - name: restore
      {{- include "keelson.container" . | nindent 6 }}
      resources: {{ toJson $.Values.resources }}
      command:
        - /usr/local/bin/etcdutl
        - archive
        - restore
        {{- include "keelson.archiveArguments" . | nindent 8 }}
        - $(RESTORE_ARGUMENT)
        - --name=$(POD_NAME)
        - --data-dir=/var/lib/etcd/data
        - --initial-cluster=$(ETCD_INITIAL_CLUSTER)
        - --initial-cluster-token={{ $name }}
        - --initial-advertise-peer-urls={{ include "keelson.url" (list . "peer" "$(POD_NAME)") }}
        {{- with .Values.restore.at }}
        - {{ print "--at=" . | quote }}
        {{- end }}
        {{- with .Values.restore.revision }}
        - --revision={{ int64 . }}
        {{- end }}
        {{- with .Values.restore.history }}
        - {{ print "--history=" . | quote }}
        {{- end }}
      env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        {{- range .Values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
      {{- include "keelson.envFrom" . | nindent 6 }}
      {{- include "keelson.archiveMounts" . | nindent 6 }}
        - {name: data, mountPath: /var/lib/etcd}
  {{- end }}
  containers:
    - name: etcd
      {{- include "keelson.container" . | nindent 6 }}
      resources: {{ toJson $.Values.resources }}
      command: [/usr/local/bin/etcd]
      ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        - {name: metrics, containerPort: 2381}
      env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        {{- range $variable, $value := include "keelson.settings" . | fromJson }}
        - {name: {{ $variable }}, value: {{ toJson $value }}}
        {{- end }}
        {{- if .Values.tls.client.enabled }}
        # For `kubectl exec POD -- etcdctl`.
        - {name: ETCDCTL_ENDPOINTS, value: {{ include "keelson.url" (list . "client" "$(POD_NAME)") | quote }}}
        {{- include "keelson.etcdctlTls" . | trim | nindent 8 }}
        {{- end }}
        {{- range .Values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
      {{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}
      # The member serves until the service has forgotten it.
      lifecycle:
        preStop: {sleep: {seconds: 5}}
      {{- end }}
      # A restart does not help a learner, or a member without a quorum, so only readiness depends on these.
      startupProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 2
        timeoutSeconds: 15
        failureThreshold: 300
      livenessProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 8
      readinessProbe:
        httpGet: {path: /readyz, port: metrics}
        periodSeconds: 5
        timeoutSeconds: 15
        failureThreshold: 3
      {{- include "keelson.envFrom" . | nindent 6 }}
      {{- include "keelson.archiveMounts" . | nindent 6 }}
        - {name: data, mountPath: /var/lib/etcd}
        {{- $secrets := include "keelson.secrets" . | fromJson }}
        {{- range $volume, $_ := $secrets }}
        - {name: {{ $volume }}, mountPath: /etc/etcd/{{ $volume }}, readOnly: true}
        {{- end }}
  volumes:
    {{- include "keelson.archiveVolumes" . | nindent 4 }}
    {{- range $volume, $secret := $secrets }}
    - {name: {{ $volume }}, secret: {secretName: {{ $secret }}}}
    {{- end }}
{{- end }}

{{- define "keelson.memberPodChecksum" -}}
{{- include "keelson.memberPod" . | fromYaml | toJson | sha256sum -}}
{{- end }}

{{- /*
A pod that brings the cluster to its list of members, and then stays for `kubectl exec`. A change of replicaCount replaces it.
Unlike a job, a Deployment can be changed in place by every tool, and never runs two lists at once.

During maintenance, the members are stopped, and this pod has the volume of one of them.
*/ -}}
{{- define "keelson.admin" -}}
{{- $selector := set (include "keelson.jobSelector" . | fromJson) "keelson/role" "admin" -}}
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ include "keelson.name" . }}-admin}
spec:
  replicas: {{ empty .Values.returnToEtcd | ternary 1 0 }}
  strategy: {type: Recreate}
  # A large member takes long to join.
  progressDeadlineSeconds: 3600
  selector: {matchLabels: {{ toJson $selector }}}
  template:
    metadata:
      labels: {{ include "keelson.podLabels" (list . (toJson $selector)) }}
      annotations: {{ merge (dict "kubectl.kubernetes.io/default-container" "admin") .Values.jobAnnotations | toJson }}
    spec:
      {{- include "keelson.pod" . | nindent 6 }}
      {{- if not .Values.maintenance }}
      initContainers:
        - name: member-set
          command: [/usr/local/bin/etcdctl, member, set, {{ include "keelson.members" (list . .Values.replicaCount) | quote }}, --timeout=1h]
          {{- include "keelson.rootContainer" (list . (include "keelson.endpoints" .)) | nindent 10 }}
        {{- if .Values.auth.existingSecret }}
        # The password creates root only in a new cluster. On claims without root, the release must not become ready.
        - name: check-root
          command: [/usr/local/bin/etcdctl, user, get, root]
          {{- include "keelson.rootContainer" (list . (include "keelson.endpoints" .)) | nindent 10 }}
        {{- end }}
      {{- end }}
      containers:
        - name: admin
          # The image has no `sleep`. This proxy idles, and only the pod itself can reach it.
          command: [/usr/local/bin/etcd, gateway, start, "--listen-addr=127.0.0.1:23790", "--endpoints=127.0.0.1:1"]
          {{- include "keelson.rootContainer" (list . (include "keelson.serviceUrl" .)) | nindent 10 }}
            {{- if .Values.maintenance }}
            - {name: data, mountPath: /var/lib/etcd}
            {{- end }}
      {{- include "keelson.volumes" (pick (include "keelson.secrets" . | fromJson) "root" "client") | nindent 6 }}
        {{- with .Values.maintenance }}
        - {name: data, persistentVolumeClaim: {claimName: data-{{ . }}}}
        {{- end }}
{{- end }}
{{- include "keelson.admin" . | list . "admin" | include "keelson.object" }}

{{- define "keelson.statefulSet" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "keelson.name" . }}
  annotations:
    # The checks of the next upgrade read these. The number of replicas is 0 during a stop.
    keelson/members: {{ quote .Values.replicaCount }}
    keelson/pod-checksum: {{ include "keelson.memberPodChecksum" . | quote }}
    {{- if .Values.restore.enabled }}
    keelson/restored-moment: {{ include "keelson.restoreArguments" . | quote }}
    {{- end }}
spec:
  serviceName: {{ include "keelson.name" . }}-headless
  replicas: {{ or .Values.returnToEtcd .Values.maintenance | empty | ternary .Values.replicaCount 0 }}
  # No member is ready before two have met.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  # With the default, every deleted pod would return with the new revision, even while the rollout is stuck on it.
  updateStrategy: {type: RollingUpdate}
  selector: {matchLabels: {{ include "keelson.selector" . }}}
  template: {{- include "keelson.memberPod" . | nindent 4 }}
  # There is no retention policy: with `whenScaled: Delete`, `kubectl scale --replicas=0` would delete all data.
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote .Values.persistence.size }}}}
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
{{- end }}
{{- include "keelson.checkValues" . }}
{{- $set := include "keelson.statefulSet" . | list . "statefulSet" | include "keelson.object" }}
{{- include "keelson.checkCluster" (list . (fromYaml $set)) }}
{{- $set }}

{{- /* Tells a pod without data which members to look for. It is no part of the pod, so scaling restarts none. */ -}}
{{- define "keelson.configMap" -}}
{{- $exists := include "keelson.clusterExists" . | empty | not -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "keelson.name" . }}-members
  {{- with include "keelson.history" . | fromJson }}
  annotations: {{ toJson . }}
  {{- end }}
data:
  ETCD_INITIAL_CLUSTER_STATE: {{ ternary "existing" "new" $exists }}
  ETCD_INITIAL_CLUSTER: {{ include "keelson.members" (list . (ternary 5 .Values.replicaCount $exists)) }}
  KEELSON_POSSIBLE_MEMBERS: {{ include "keelson.members" (list . 5) }}
{{- end }}
{{- include "keelson.configMap" . | list . "configMap" | include "keelson.object" }}

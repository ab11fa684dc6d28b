{{- define "keelson.podDisruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ include "keelson.name" . }}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ include "keelson.selector" . }}}
{{- end }}
{{- if .Values.podDisruptionBudget.enabled }}
{{- include "keelson.podDisruptionBudget" . | list . "podDisruptionBudget" | include "keelson.object" }}
{{- end }}

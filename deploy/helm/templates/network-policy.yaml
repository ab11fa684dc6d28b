{{- if .Values.networkPolicy.enabled -}}
{{- $members := dict "podSelector" (dict "matchLabels" (include "keelson.selector" . | fromYaml)) -}}
{{- $jobs := dict "podSelector" (dict "matchLabels" (include "keelson.jobSelector" . | fromYaml)) -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "keelson.name" . }}
  {{- include "keelson.metadata" . | nindent 2 }}
spec:
  podSelector: {{ toJson $members.podSelector }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2380}]
      from: {{ list $members | toJson }}
    - ports: [{port: 2379}]
      {{- with .Values.networkPolicy.clients }}
      from: {{ concat (list $members $jobs) . | toJson }}
      {{- end }}
    - ports: [{port: 2381}]
      {{- with .Values.networkPolicy.metrics }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}

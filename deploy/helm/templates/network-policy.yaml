{{- define "keelson.networkPolicy" -}}
{{- $members := dict "podSelector" (dict "matchLabels" (include "keelson.selector" . | fromJson)) -}}
{{- $jobs := dict "podSelector" (dict "matchLabels" (include "keelson.jobSelector" . | fromJson)) -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: {{ include "keelson.name" . }}}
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
      from: {{ prepend . $members | toJson }}
      {{- end }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
{{- include "keelson.networkPolicy" . | list . "networkPolicy" | include "keelson.object" }}
{{- end }}

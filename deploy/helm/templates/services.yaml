{{- define "keelson.headlessService" -}}
apiVersion: v1
kind: Service
metadata: {name: {{ include "keelson.name" . }}-headless}
spec:
  clusterIP: None
  # Members have to find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{ include "keelson.selector" . }}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}, {name: metrics, port: 2381}]
{{- end }}

{{- define "keelson.service" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "keelson.name" . }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {{ include "keelson.selector" . }}
  ports: [{name: client, port: 2379{{ with .Values.service.nodePort }}, nodePort: {{ . }}{{ end }}}]
{{- end }}

{{- /*
Kubernetes stops the pods beyond replicaCount at once, but the cluster needs their votes to remove their members. So a stopping
member removes itself first if its port of this service responds: 2390 plus its number. A service is the only object whose change a
stopping pod sees. No pod has a port named "closed".
*/ -}}
{{- define "keelson.holdService" -}}
apiVersion: v1
kind: Service
metadata: {name: {{ include "keelson.name" . }}-hold}
spec:
  publishNotReadyAddresses: true
  selector: {{ include "keelson.selector" . }}
  ports:
    {{- range until 5 }}
    - {name: pod-{{ . }}, port: 239{{ . }}, targetPort: {{ ge . (int $.Values.replicaCount) | ternary "metrics" "closed" }}}
    {{- end }}
{{- end }}

{{- range list "headlessService" "service" "holdService" }}
---
{{ include (print "keelson." .) $ | list $ . | include "keelson.object" }}
{{- end }}

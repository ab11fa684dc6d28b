apiVersion: v1
kind: Service
metadata:
  name: {{ include "keelson.name" . }}-headless
  {{- include "keelson.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # Members have to find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- include "keelson.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "keelson.name" . }}
  {{- include "keelson.metadata" . | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "keelson.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}

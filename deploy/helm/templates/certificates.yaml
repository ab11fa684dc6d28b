{{- $name := include "keelson.name" . }}
{{- range $side := list "client" "peer" }}
{{- $tls := get $.Values.tls $side }}
{{- if and $tls.enabled (not $tls.existingSecret) }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $side }}
  {{- include "keelson.metadata" $ | nindent 2 }}
spec:
  secretName: {{ include "keelson.tlsSecret" (list $ $side) }}
  issuerRef: {{ toJson $.Values.tls.issuerRef }}
  commonName: {{ $name }}-{{ $side }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256}
  # All five pods, so that scaling needs no new certificate.
  dnsNames:
    {{- range until 5 }}
    - {{ $name }}-{{ . }}.{{ include "keelson.domain" $ }}
    {{- end }}
    {{- if eq $side "client" }}
    - {{ $name }}
    - {{ $name }}.{{ $.Release.Namespace }}
    - {{ $name }}.{{ $.Release.Namespace }}.svc
    - {{ $name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
    {{- end }}
{{- end }}
{{- end }}

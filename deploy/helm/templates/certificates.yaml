{{- /* Takes the context, and "client" or "peer". */ -}}
{{- define "keelson.certificate" -}}
{{- $ := index . 0 }}{{ $side := index . 1 }}{{ $name := include "keelson.name" $ -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: {{ $name }}-{{ $side }}}
spec:
  secretName: {{ include "keelson.tlsSecret" . }}
  issuerRef: {{ toJson $.Values.tls.issuerRef }}
  commonName: {{ $name }}-{{ $side }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256}
  # All five pods are named, so that scaling needs no new certificate.
  dnsNames:
    {{- range until 5 }}
    - {{ $name }}-{{ . }}.{{ $name }}-headless.{{ include "keelson.domain" $ }}
    {{- end }}
    {{- if eq $side "client" }}
    {{- include "keelson.serviceNames" $ | splitList "," | toYaml | nindent 4 }}
    {{- end }}
{{- end }}
{{- range $side, $tls := pick .Values.tls "client" "peer" }}
{{- if and (eq (include "keelson.tlsSource" (list $ $side)) "files") (not $tls.existingSecret) }}
---
{{ include "keelson.certificate" (list $ $side) | list $ "certificate" | include "keelson.object" }}
{{- end }}
{{- end }}

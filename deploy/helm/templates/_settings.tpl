{{/* The settings that all members share, as YAML. The pods restart when they change. */}}
{{- define "keelson.settings" -}}
{{- $own := dict
  "data-dir" "/var/lib/etcd/data"
  "listen-client-urls" (print (ternary "https" "http" .Values.tls.client.enabled) "://0.0.0.0:2379")
  "listen-peer-urls" (print (ternary "https" "http" .Values.tls.peer.enabled) "://0.0.0.0:2380")
  "listen-metrics-urls" "http://0.0.0.0:2381"
  "initial-cluster-token" (include "keelson.name" .) -}}
{{- range $side := list "client" "peer" -}}
  {{- $tls := get $.Values.tls $side }}{{ $directory := print "/etc/etcd/" $side "/" -}}
  {{- if $tls.enabled -}}
    {{- $group := dict "cert-file" (print $directory $tls.certFile) "key-file" (print $directory $tls.keyFile) -}}
    {{- if $tls.requireCertificates -}}
      {{- $group = merge $group (dict "client-cert-auth" true "trusted-ca-file" (print $directory $tls.caFile)) -}}
    {{- end -}}
    {{- $_ := set $own (print $side "-transport-security") $group -}}
  {{- end -}}
{{- end -}}
{{- with .Values.archive.url }}{{ $_ := set $own "archive-url" . }}{{ end -}}
{{- if .Values.archive.keySecret }}{{ $_ := set $own "archive-key-file" "/etc/etcd/archive/archive.key" }}{{ end -}}
{{- $settings := merge $own (deepCopy .Values.config) -}}
{{- if .Values.auth.jwt.existingSecret -}}
  {{- $token := print "jwt,priv-key=/etc/etcd/jwt/" .Values.auth.jwt.privateKey ",sign-method=RS256,ttl=10m" -}}
  {{- $settings = merge $settings (dict "auth-token" $token) -}}
{{- end -}}
{{- toYaml $settings -}}
{{- end }}

{{/* The variables of the server, as JSON. They are part of the pod, so a pod keeps them until the rollout replaces it. */}}
{{- define "keelson.settings" -}}
{{- $flags := dict
  "name" "$(POD_NAME)"
  "data-dir" "/var/lib/etcd/data"
  "advertise-client-urls" (include "keelson.url" (list . "client" "$(POD_NAME)"))
  "initial-advertise-peer-urls" (include "keelson.url" (list . "peer" "$(POD_NAME)"))
  "listen-client-urls" (print (include "keelson.scheme" (list . "client")) "://0.0.0.0:2379")
  "listen-peer-urls" (print (include "keelson.scheme" (list . "peer")) "://0.0.0.0:2380")
  "listen-metrics-urls" "http://0.0.0.0:2381"
  "initial-cluster-token" (include "keelson.name" .) -}}
{{- range $side, $prefix := dict "client" "" "peer" "peer-" -}}
  {{- $tls := get $.Values.tls $side }}{{ $directory := print "/etc/etcd/" $side "/" -}}
  {{- if eq (include "keelson.tlsSource" (list $ $side)) "files" -}}
    {{- $_ := set $flags (print $prefix "cert-file") (print $directory $tls.certFile) -}}
    {{- $_ := set $flags (print $prefix "key-file") (print $directory $tls.keyFile) -}}
    {{- /* A port with a CA requires certificates, and members need the CA to verify each other. */ -}}
    {{- if and $tls.caFile (or $tls.requireCertificates (eq $side "peer")) -}}
      {{- $_ := set $flags (print $prefix "trusted-ca-file") (print $directory $tls.caFile) -}}
      {{- $_ := set $flags (print $prefix "client-cert-auth") "true" -}}
      {{- /* One issuer signs for both sides, so its signature does not tell a member from a client. */ -}}
      {{- if and (eq $side "peer") (not $tls.existingSecret) }}{{ $_ := set $flags "peer-cert-allowed-cn" (print (include "keelson.name" $) "-peer") }}{{ end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if .Values.tls.sharedSecret }}{{ $_ := set $flags "tls-secret-file" "/etc/etcd/shared/tls.secret" }}{{ end -}}
{{- with .Values.archive.url }}{{ $_ := set $flags "archive-url" . }}{{ end -}}
{{- if .Values.archive.keySecret }}{{ $_ := set $flags "archive-key-file" "/etc/etcd/archive/archive.key" }}{{ end -}}
{{- if .Values.auth.existingSecret }}{{ $_ := set $flags "root-password-file" (print "/etc/etcd/root/" .Values.auth.passwordKey) }}{{ end -}}
{{- if .Values.auth.jwt.existingSecret -}}
  {{- $_ := set $flags "auth-token" (print "jwt,priv-key=/etc/etcd/jwt/" .Values.auth.jwt.privateKey ",sign-method=RS256,ttl=10m") -}}
{{- end -}}
{{- range $flag, $value := .Values.config -}}
  {{- /* JSON prints a large number without an exponent. Kubernetes expands $(NAME) unless the sign is doubled. */ -}}
  {{- $_ := set $flags $flag (kindIs "string" $value | ternary $value (toJson $value) | replace "$" "$$") -}}
  {{- /* Helm removes a null only if values.yaml has the same key. */ -}}
  {{- if kindIs "invalid" $value }}{{ $_ := unset $flags $flag }}{{ end -}}
{{- end -}}
{{- if eq (include "keelson.tlsSource" (list . "client")) "derived" -}}
  {{- $_ := set $flags "tls-extra-names" (list (include "keelson.serviceNames" .) (get $flags "tls-extra-names") | compact | join ",") -}}
{{- end -}}
{{- $variables := dict -}}
{{- range $flag, $value := $flags }}{{ $_ := set $variables (include "keelson.variable" $flag) $value }}{{ end -}}
{{- toJson $variables -}}
{{- end }}

{{/* Takes the name of a flag. */}}
{{- define "keelson.variable" }}ETCD_{{ upper . | replace "-" "_" }}{{ end }}

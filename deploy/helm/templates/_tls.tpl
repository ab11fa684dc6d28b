{{/* Where the ports get their certificates. The first three take the context, and "client" or "peer". */}}

{{/* Gives "files" for those of an existingSecret or of cert-manager, "derived" for tls.sharedSecret, or nothing without TLS. */}}
{{- define "keelson.tlsSource" -}}
{{- $all := (index . 0).Values.tls }}{{ $side := index . 1 }}{{ $tls := get $all $side -}}
{{- if and $tls.enabled (or $tls.existingSecret $all.issuerRef.name) }}files
{{- else if and $all.sharedSecret (or $tls.enabled (eq $side "peer")) }}derived
{{- end -}}
{{- end }}

{{- define "keelson.scheme" -}}
{{- if include "keelson.tlsSource" . }}https{{ else }}http{{ end -}}
{{- end }}

{{/* The name of the secret with the files. */}}
{{- define "keelson.tlsSecret" -}}
{{- $ := index . 0 }}{{ $side := index . 1 -}}
{{- (get $.Values.tls $side).existingSecret | default (print (include "keelson.name" $) "-" $side "-tls") -}}
{{- end }}

{{/* The names of the service that a client port's certificate has, separated by commas. */}}
{{- define "keelson.serviceNames" -}}
{{- $name := include "keelson.name" . }}{{ $qualified := print $name "." .Release.Namespace -}}
{{- list $name $qualified (print $qualified ".svc") (print $name "." (include "keelson.domain" .)) | join "," -}}
{{- end }}

{{/* Names, labels and addresses. They are those of Bitnami's chart, so that its releases can be taken over. */}}

{{- define "keelson.name" -}}
{{- $app := .Values.nameOverride | default "etcd" -}}
{{- .Values.fullnameOverride | default (contains $app .Release.Name | ternary .Release.Name (print .Release.Name "-" $app)) -}}
{{- end }}

{{/* The labels of the members' pods, as JSON. */}}
{{- define "keelson.selector" -}}
{{- dict "app.kubernetes.io/name" (.Values.nameOverride | default "etcd") "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/component" "etcd" | toJson -}}
{{- end }}

{{/* The labels of all other pods, as JSON. */}}
{{- define "keelson.jobSelector" -}}
{{- set (include "keelson.selector" . | fromJson) "app.kubernetes.io/component" "job" | toJson -}}
{{- end }}

{{- define "keelson.image" -}}
{{- $repository := .Values.image.repository -}}
{{- $registry := (.Values.global).imageRegistry -}}
{{- if $registry -}}
  {{- $repository = print $registry "/" (regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $repository "") -}}
{{- end -}}
{{- print $repository ":" (.Values.image.tag | default .Chart.AppVersion) | quote -}}
{{- end }}

{{/* The domain of the services. */}}
{{- define "keelson.domain" -}}
{{- .Release.Namespace }}.svc.{{ .Values.clusterDomain -}}
{{- end }}

{{- define "keelson.serviceUrl" -}}
{{- include "keelson.scheme" (list . "client") }}://{{ include "keelson.name" . }}.{{ include "keelson.domain" . }}:2379
{{- end }}

{{/* Takes the context, "client" or "peer", and the name of a pod. */}}
{{- define "keelson.url" -}}
{{- $ := index . 0 }}{{ $side := index . 1 -}}
{{- include "keelson.scheme" (list $ $side) }}://{{ index . 2 }}.{{ include "keelson.name" $ }}-headless.
{{- include "keelson.domain" $ }}:{{ eq $side "peer" | ternary 2380 2379 -}}
{{- end }}

{{/* Takes the context and a count. Gives that many members in the form of --initial-cluster. */}}
{{- define "keelson.members" -}}
{{- $ := index . 0 -}}
{{- range until (index . 1 | int) -}}
  {{- $pod := print (include "keelson.name" $) "-" . -}}
  {{- if . }},{{ end }}{{ $pod }}={{ include "keelson.url" (list $ "peer" $pod) -}}
{{- end -}}
{{- end }}

{{/* The client URLs of all members. */}}
{{- define "keelson.endpoints" -}}
{{- range until (int .Values.replicaCount) -}}
  {{- if . }},{{ end }}{{ include "keelson.url" (list $ "client" (print (include "keelson.name" $) "-" .)) -}}
{{- end -}}
{{- end }}

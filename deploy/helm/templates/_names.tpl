{{/* Names, labels and addresses. They are those of Bitnami's chart, so that its releases can be taken over. */}}

{{- define "keelson.name" -}}
{{- .Values.fullnameOverride | default (contains "etcd" .Release.Name | ternary .Release.Name (print .Release.Name "-etcd")) -}}
{{- end }}

{{- define "keelson.selector" -}}
app.kubernetes.io/name: etcd
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: etcd
{{- end }}

{{- define "keelson.jobSelector" -}}
app.kubernetes.io/name: etcd
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: job
{{- end }}

{{/* The metadata of an object besides its name. The labels come last, so that more can follow. */}}
{{- define "keelson.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "keelson.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
  helm.sh/chart: {{ print .Chart.Name "-" .Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "keelson.image" -}}
{{- print .Values.image.repository ":" (.Values.image.tag | default .Chart.AppVersion) | quote -}}
{{- end }}

{{/* The domain of the pods. */}}
{{- define "keelson.domain" -}}
{{- include "keelson.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain -}}
{{- end }}

{{/* Takes the context, "client" or "peer", and the name of a pod. */}}
{{- define "keelson.url" -}}
{{- $ := index . 0 }}{{ $side := index . 1 -}}
{{- (get $.Values.tls $side).enabled | ternary "https" "http" }}://{{ index . 2 }}.{{ include "keelson.domain" $ }}:{{ eq $side "peer" | ternary 2380 2379 -}}
{{- end }}

{{/* Takes the context and a count. Gives that many members in the form of --initial-cluster. */}}
{{- define "keelson.members" -}}
{{- $ := index . 0 }}{{ $members := list -}}
{{- range until (index . 1 | int) -}}
  {{- $pod := print (include "keelson.name" $) "-" . -}}
  {{- $members = append $members (print $pod "=" (include "keelson.url" (list $ "peer" $pod))) -}}
{{- end -}}
{{- join "," $members -}}
{{- end }}

{{/* The job label of the metrics. Keelson's dashboard looks for "etcd" in it. */}}
{{- define "keelson.prometheusJob" -}}
etcd/{{ .Release.Namespace }}/{{ include "keelson.name" . -}}
{{- end }}

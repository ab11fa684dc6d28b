{{/*
What Helm has learned about the release, as JSON. These are the annotations of the ConfigMap NAME-members, which passes them
on to the next revision until the release is uninstalled. Nothing else that is rendered depends on `lookup`.

  keelson/has-served        the cluster has existed, so its pods must not bootstrap another
  keelson/image-of-0.4.0    the image that chart 0.4.0 ran, whose tag may not show its version
  keelson/ignored-registry  a global.imageRegistry that chart 0.4.0 ignored, and that may not have the image
*/}}
{{- define "keelson.history" -}}
{{- /* It is read once, so that all objects agree even if a pod becomes ready meanwhile. */ -}}
{{- $key := print "history of " (include "keelson.name" .) -}}
{{- if not (hasKey .Release $key) }}{{ $_ := set .Release $key (include "keelson.readHistory" .) }}{{ end -}}
{{- get .Release $key -}}
{{- end }}

{{- define "keelson.readHistory" -}}
{{- $name := include "keelson.name" . }}{{ $namespace := .Release.Namespace -}}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace $name -}}
{{- $annotations := lookup "v1" "ConfigMap" $namespace (print $name "-members") | dig "metadata" "annotations" dict -}}
{{- $history := pick $annotations "keelson/has-served" "keelson/image-of-0.4.0" "keelson/ignored-registry" -}}

{{- /* `helm template --is-upgrade` sees no pods, and takes the side that can't give an empty cluster. */ -}}
{{- $hasServed := or (dig "status" "readyReplicas" 0 $set) (and .Release.IsUpgrade (not (include "keelson.seesKubernetes" .))) -}}
{{- /* Chart 0.4.0 kept the state in this object. It outlasts its release, so it says nothing about a later installation. */ -}}
{{- $record := lookup "v1" "ConfigMap" $namespace (print $name "-initial-cluster") -}}
{{- if eq (dig "data" "ETCD_INITIAL_CLUSTER_STATE" "" $record) "existing" -}}
  {{- range compact (list $set (lookup "v1" "PersistentVolumeClaim" $namespace (print "data-" $name "-0"))) -}}
    {{- if le .metadata.creationTimestamp $record.metadata.creationTimestamp }}{{ $hasServed = true }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- if $hasServed }}{{ $_ := set $history "keelson/has-served" "true" }}{{ end -}}

{{- if eq (dig "metadata" "labels" "app.kubernetes.io/version" "" $set) "0.4.0" -}}
  {{- $_ := set $history "keelson/image-of-0.4.0" (first $set.spec.template.spec.containers).image -}}
  {{- with (.Values.global).imageRegistry }}{{ $_ := set $history "keelson/ignored-registry" . }}{{ end -}}
{{- end -}}
{{- toJson $history -}}
{{- end }}

{{/* Is not empty if the tool asks Kubernetes, unlike `helm template`. A list without items still has a kind. */}}
{{- define "keelson.seesKubernetes" -}}
{{- if lookup "batch/v1" "Job" .Release.Namespace "" }}true{{ end -}}
{{- end }}

{{/* Is not empty if pods without data must neither bootstrap nor restore a cluster. */}}
{{- define "keelson.clusterExists" -}}
{{- if or .Values.existingCluster (get (include "keelson.history" . | fromJson) "keelson/has-served") }}true{{ end -}}
{{- end }}

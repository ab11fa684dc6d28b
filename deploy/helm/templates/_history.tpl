{{/*
What Helm has learned about the release, as JSON. These are the annotations of the ConfigMap NAME-members, which passes them
on to the next revision until the release is uninstalled. Only they and NAME-served make the objects depend on `lookup`.

  keelson/has-served  the cluster has existed, so its pods must not bootstrap another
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
{{- $members := lookup "v1" "ConfigMap" $namespace (print $name "-members") -}}
{{- $annotations := dig "metadata" "annotations" dict $members -}}
{{- $history := pick $annotations "keelson/has-served" -}}

{{- /* `helm template --is-upgrade` sees no pods, and takes the side that can't give an empty cluster. */ -}}
{{- $hasServed := or (dig "status" "readyReplicas" 0 $set) (and .Release.IsUpgrade (not (include "keelson.seesKubernetes" .))) -}}
{{- /* A rollback removes the annotation, but not this object. Without its owner, it is left over from an earlier release. */ -}}
{{- if and $members (lookup "v1" "ConfigMap" $namespace (print $name "-served")) }}{{ $hasServed = true }}{{ end -}}
{{- if $hasServed }}{{ $_ := set $history "keelson/has-served" "true" }}{{ end -}}
{{- /* A restore begins a new cluster if nothing is left of the old one. A subchart can't be uninstalled for that. */ -}}
{{- if and .Values.restore.enabled (not $set) (not (include "keelson.hasClaims" .)) -}}
  {{- $_ := unset $history "keelson/has-served" -}}
{{- end -}}
{{- toJson $history -}}
{{- end }}

{{/*
Is not empty if the pods read NAME-served. Pods that read only NAME-members are not restarted for it, since a rollback to their
installation would remove it from them anyway. Neither are those of `helm template`, which never renders that object.
*/}}
{{- define "keelson.podsReadServed" -}}
{{- $name := include "keelson.name" . -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "template" "spec" "containers" list | toJson -}}
{{- $wouldRestart := and (contains (print $name "-members" | quote) $running) (not (contains (print $name "-served" | quote) $running)) -}}
{{- if and (include "keelson.seesKubernetes" .) (not $wouldRestart) }}true{{ end -}}
{{- end }}

{{/* Is not empty if any of the pods would get an existing volume. */}}
{{- define "keelson.hasClaims" -}}
{{- range until (int .Values.replicaCount) -}}
  {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" (include "keelson.name" $) .) }}true{{ end -}}
{{- end -}}
{{- end }}

{{/* Is not empty if the tool asks Kubernetes, unlike `helm template`. A list without items still has a kind. */}}
{{- define "keelson.seesKubernetes" -}}
{{- if lookup "batch/v1" "Job" .Release.Namespace "" }}true{{ end -}}
{{- end }}

{{/* Is not empty if pods without data must neither bootstrap nor restore a cluster. */}}
{{- define "keelson.clusterExists" -}}
{{- if or .Values.existingCluster (get (include "keelson.history" . | fromJson) "keelson/has-served") }}true{{ end -}}
{{- end }}

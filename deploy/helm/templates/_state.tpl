{{/*
The state of the release in Kubernetes, as JSON. `helm template` sees none of it.

  isKnown   whether the tool asks Kubernetes, and so is Helm with its hooks. A list without items still has a kind.
  set       the StatefulSet
  size      its replicaCount; 0 before the installation, and for another chart's release
  ready     the number of its ready pods
  claims    the names of the members' claims
  deleted   those of them that are being deleted
*/}}
{{- define "keelson.state" -}}
{{- $name := include "keelson.name" . }}{{ $claims := list }}{{ $deleted := list -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- range until 5 -}}
  {{- with lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (print "data-" $name "-" .) -}}
    {{- $claims = append $claims .metadata.name -}}
    {{- if .metadata.deletionTimestamp }}{{ $deleted = append $deleted .metadata.name }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- $isKnown := lookup "batch/v1" "Job" .Release.Namespace "" | empty | not -}}
{{- $ready := dig "status" "readyReplicas" 0 $set -}}
{{- dict "isKnown" $isKnown "set" $set "size" (dig "metadata" "annotations" "keelson/members" 0 $set | int) "ready" $ready "claims" $claims "deleted" $deleted | toJson -}}
{{- end }}

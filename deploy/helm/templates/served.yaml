{{- /*
Keeps pods without data from bootstrapping after `helm rollback`, which gives NAME-members its earlier state. It is a hook,
because a rollback leaves those alone. So does `helm uninstall`, but Kubernetes then deletes it together with its owner.

It is rendered only when Helm sees that it has to be created or deleted, so other tools get no hook.
*/ -}}
{{- $name := include "keelson.name" . -}}
{{- $owner := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-members") -}}
{{- $isPresent := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-served") | empty | not -}}
{{- $isWanted := and $owner (get (include "keelson.history" . | fromJson) "keelson/has-served") | empty | not -}}
{{- if ne $isWanted $isPresent -}}
  {{- $metadata := dict "name" (print $name "-served") "annotations" (dict "helm.sh/hook" "pre-install,pre-upgrade") -}}
  {{- $object := dict "apiVersion" "v1" "kind" "ConfigMap" "metadata" $metadata -}}
  {{- if $isWanted -}}
    {{- $_ := set $metadata "ownerReferences" (list (merge (pick $owner "apiVersion" "kind") (pick $owner.metadata "name" "uid"))) -}}
    {{- $_ := set $object "data" (dict "ETCD_INITIAL_CLUSTER_STATE" "existing") -}}
  {{- else -}}
    {{- $_ := set $metadata.annotations "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
  {{- end -}}
  {{- toYaml $object | list . "" | include "keelson.object" -}}
{{- end }}

{{/* Takes the context and the StatefulSet of another chart. Refuses a takeover that would lose data, or change its size or a setting. */}}
{{- define "keelson.checkTakeover" -}}
{{- $ := index . 0 }}{{ $set := index . 1 }}{{ $name := $set.metadata.name }}{{ $namespace := $.Release.Namespace -}}
{{- $container := first $set.spec.template.spec.containers -}}
{{- /* These come first, because later errors advise a stop. */ -}}
{{- if not $set.spec.volumeClaimTemplates -}}
  {{- fail (printf "The StatefulSet %s has no claims, so a takeover or a stop would delete its data. Install a release with another name, and copy the keys with `etcdctl make-mirror`." $name) -}}
{{- end -}}
{{- if has "Delete" (values ($set.spec.persistentVolumeClaimRetentionPolicy | default dict)) -}}
  {{- fail (printf "A stop of the StatefulSet %s would delete its claims. Upgrade the old release with whenDeleted=Retain and whenScaled=Retain in persistentVolumeClaimRetentionPolicy first." $name) -}}
{{- end -}}
{{- if or (not $.Values.existingCluster) (ne (int $set.spec.replicas) (int $.Values.replicaCount)) -}}
  {{- fail (printf "To take over the StatefulSet %s, set existingCluster=true and replicaCount=%d." $name (int $set.spec.replicas)) -}}
{{- end -}}
{{- range compact (list $.Values.auth.existingSecret $.Values.auth.jwt.existingSecret) -}}
  {{- $secret := lookup "v1" "Secret" $namespace . -}}
  {{- if or (not $secret) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $secret) $.Release.Name) -}}
    {{- fail (printf "The secret %s has to be a copy that exists outside the old release, whose secrets Helm deletes." .) -}}
  {{- end -}}
{{- end -}}
{{- if or $container.args (contains `"name":"configuration"` (toJson $container.volumeMounts)) -}}
  {{- fail (printf "The StatefulSet %s has settings in arguments or a file. Copy them to config, and take it over with a stop." $name) -}}
{{- end -}}

{{- /* Paths change, and values from other objects may be secret. Such a variable only has to be set. */ -}}
{{- $old := dict "ETCD_AUTO_COMPACTION_RETENTION" "0" -}}
{{- range $container.envFrom -}}
  {{- $source := lookup "v1" (empty .secretRef | ternary "ConfigMap" "Secret") $namespace (.secretRef | default .configMapRef).name -}}
  {{- range $variable, $_ := $source.data }}{{ $_ := set $old $variable "" }}{{ end -}}
{{- end -}}
{{- range $container.env -}}
  {{- $variable := eq .name "ETCD_ROOT_PASSWORD" | ternary "ETCD_ROOT_PASSWORD_FILE" .name -}}
  {{- $_ := set $old $variable (hasSuffix "_FILE" $variable | ternary "" (.value | default "")) -}}
{{- end -}}
{{- $new := merge (include "keelson.settings" $ | fromJson) (dict "ETCD_LOG_LEVEL" "info" "ETCD_AUTH_TOKEN" "simple" "ETCD_AUTO_COMPACTION_RETENTION" "0") -}}
{{- /* These belong to the layout of a chart, or to Bitnami's scripts. */ -}}
{{- $layout := "^ETCD_(NAME|DATA_DIR|ADVERTISE_CLIENT_URLS|LISTEN_METRICS_URLS|INITIAL_(CLUSTER|ADVERTISE).*|ON_K8S|CLUSTER_DOMAIN|DISASTER_RECOVERY|START_FROM_SNAPSHOT|INIT_SNAPSHOT.*)$" -}}
{{- $changed := list -}}
{{- range $variable, $value := $old -}}
  {{- $isSame := eq (regexReplaceAll "key=[^,]*" $value "") (regexReplaceAll "key=[^,]*" (get $new $variable) "") -}}
  {{- $isKept := and (hasKey $new $variable) (or (not $value) $isSame) -}}
  {{- if and (hasPrefix "ETCD_" $variable) (not (regexMatch $layout $variable)) (not $isKept) }}{{ $changed = append $changed $variable }}{{ end -}}
{{- end -}}
{{- if $changed -}}
  {{- fail (printf "The takeover would change %s. Give them the values of the StatefulSet %s, with auth, tls and config. For a setting that can't stay, such as auto TLS, take it over with a stop." (join ", " $changed) $name) -}}
{{- end -}}
{{- end }}

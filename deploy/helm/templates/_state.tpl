{{/*
The state of the release in Kubernetes, as JSON. `helm template` sees none of it.

  size      replicaCount of the running revision; 0 before the installation, and for another chart's release
  founders  the number of pods that found the cluster if they have no data

At most three pods are founders, and the others join. So the settings of all pods are the same for three and five members,
and scaling restarts none. Between one member and more, the founders would differ: two new pods would be a quorum of a second
cluster. So from then on there are no founders.
*/}}
{{- define "keelson.state" -}}
{{- $live := (lookup "v1" "ConfigMap" .Release.Namespace (print (include "keelson.name" .) "-members")).data | default dict -}}
{{- $founders := min .Values.replicaCount 3 -}}
{{- if or .Values.existingCluster (and $live (ne (int64 $live.founders) $founders)) }}{{ $founders = 0 }}{{ end -}}
{{- dict "size" (int $live.size) "founders" $founders "peerUrl" $live.peerUrl | toJson -}}
{{- end }}

{{/* Refuses values that would stop the cluster or begin a second one. */}}
{{- define "keelson.check" -}}
{{- $name := include "keelson.name" . }}{{ $namespace := .Release.Namespace }}{{ $wanted := int .Values.replicaCount -}}
{{- $state := include "keelson.state" . | fromJson }}{{ $size := int $state.size -}}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace $name -}}
{{- $peerUrl := include "keelson.url" (list . "peer" (print $name "-0")) -}}

{{- if gt (len $name) 45 -}}
  {{- fail (printf "The name %s has more than 45 characters. Set fullnameOverride." $name) -}}
{{- end -}}
{{- range $side := list "client" "peer" -}}
  {{- $tls := get $.Values.tls $side -}}
  {{- if and $tls.enabled (not $tls.existingSecret) (not $.Values.tls.issuerRef.name) -}}
    {{- fail (printf "tls.%s needs a certificate. Set its existingSecret, or tls.issuerRef.name." $side) -}}
  {{- end -}}
  {{- if and $tls.enabled $tls.requireCertificates (not $tls.caFile) -}}
    {{- fail (printf "tls.%s.requireCertificates needs a caFile." $side) -}}
  {{- end -}}
{{- end -}}
{{- range .Values.extraEnv -}}
  {{- if hasPrefix "ETCD_" .name -}}
    {{- fail (printf "The server would ignore %s, because it has a configuration file. Move the setting to config." .name) -}}
  {{- end -}}
{{- end -}}
{{- if and .Values.archive.url (not .Values.archive.keySecret) (not (get .Values.config "archive-unencrypted")) -}}
  {{- fail "archive.url needs archive.keySecret, or config.archive-unencrypted." -}}
{{- end -}}

{{- $claims := list }}{{ $unused := list -}}
{{- range until 5 -}}
  {{- $pod := lookup "v1" "Pod" $namespace (print $name "-" .) }}{{ $claim := print "data-" $name "-" . -}}
  {{- if lookup "v1" "PersistentVolumeClaim" $namespace $claim -}}
    {{- $claims = append $claims $claim -}}
    {{- if and (not $pod) (ge . ($size | default $wanted)) }}{{ $unused = append $unused $claim }}{{ end -}}
  {{- end -}}
  {{- if and $pod (not $size) (dig "lifecycle" "preStop" "exec" "" (first $pod.spec.containers)) -}}
    {{- fail (printf "Pod %s has a preStop command, which may remove its member. Upgrade the old release with removeMemberOnContainerTermination=false first." $pod.metadata.name) -}}
  {{- end -}}
{{- end -}}
{{- if and $unused (ne $wanted $size) -}}
  {{- fail (printf "Claims are left of other members. If the cluster still has these members, install or roll back to its size. If they were removed, run: kubectl -n %s delete pvc %s" $namespace (join " " $unused)) -}}
{{- end -}}
{{- if and (not $set) (gt (int $state.founders) 1) (eq (len $claims) 1) -}}
  {{- fail (printf "Only the claim %s exists, so the other pods would found a second cluster. Install with replicaCount=1 and scale up, or delete the claim." (first $claims)) -}}
{{- end -}}

{{- $oldUrl := $state.peerUrl -}}
{{- if and $set (not $size) -}}
  {{- if or (not .Values.existingCluster) (ne (int $set.spec.replicas) $wanted) -}}
    {{- fail (printf "To take over the StatefulSet %s, set existingCluster=true and replicaCount=%d." $name (int $set.spec.replicas)) -}}
  {{- end -}}
  {{- range compact (list .Values.auth.existingSecret .Values.auth.jwt.existingSecret) -}}
    {{- $secret := lookup "v1" "Secret" $namespace . -}}
    {{- if or (not $secret) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $secret) $.Release.Name) -}}
      {{- fail (printf "The secret %s has to be a copy that exists outside the old release, whose secrets Helm deletes." .) -}}
    {{- end -}}
  {{- end -}}
  {{- range (first $set.spec.template.spec.containers).env -}}
    {{- if eq .name "ETCD_INITIAL_ADVERTISE_PEER_URLS" }}{{ $oldUrl = replace "$(MY_POD_NAME)" (print $name "-0") .value }}{{ end -}}
    {{- if and (hasPrefix "ETCD_ROOT_PASSWORD" .name) (not $.Values.auth.existingSecret) -}}
      {{- fail (printf "The StatefulSet %s has a password for root. Set auth.existingSecret." $name) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if and $oldUrl (ne $oldUrl $peerUrl) -}}
  {{- fail (printf "The members have addresses like %s, not %s. Keep tls.peer.enabled and clusterDomain as they were." $oldUrl $peerUrl) -}}
{{- end -}}

{{- if .Values.restore.enabled -}}
  {{- if not .Values.archive.url }}{{ fail "restore.enabled needs archive.url." }}{{ end -}}
  {{- if ne (int $state.founders) $wanted -}}
    {{- fail "A restore makes a new cluster of 1 or 3 members. Afterwards, set restore.enabled=false and scale it." -}}
  {{- end -}}
  {{- if and $claims (not (dig "spec" "template" "spec" "initContainers" "" $set)) -}}
    {{- fail (printf "A restore needs a new release without claims, and these exist: %s" (join " " $claims)) -}}
  {{- end -}}
{{- end -}}
{{- if and .Values.returnToEtcd $size (ne $wanted $size) -}}
  {{- fail (printf "returnToEtcd converts all members. Keep replicaCount=%d." $size) -}}
{{- end -}}
{{- end }}

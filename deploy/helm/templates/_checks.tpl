{{/*
Refuses values that would stop the cluster or begin a second one. The first check that fails gives the error. The checks take
the context with one more field, State (_state.tpl).
*/}}
{{- define "keelson.check" -}}
{{- $state := include "keelson.state" . | fromJson -}}
{{- $context := dict "Values" .Values "Release" .Release "Chart" .Chart "Capabilities" .Capabilities "State" $state -}}
{{- include "keelson.checkValues" $context -}}
{{- include "keelson.checkEmptyClaims" $context -}}
{{- include "keelson.checkLeftovers" $context -}}
{{- include "keelson.checkConversions" $context -}}
{{- if $state.set -}}
  {{- if not $state.size }}{{ include "keelson.checkTakeover" (list . $state.set) }}{{ end -}}
  {{- include "keelson.checkImmutableFields" $context -}}
  {{- include "keelson.checkMemberSettings" $context -}}
  {{- include "keelson.checkRollout" $context -}}
{{- else -}}
  {{- include "keelson.checkPasswordOfClaims" $context -}}
{{- end -}}
{{- include "keelson.checkRestoreAndReturn" $context -}}
{{- end }}

{{/* Rules between values, which the schema does not express. */}}
{{- define "keelson.checkValues" -}}
{{- $name := include "keelson.name" . -}}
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
    {{- fail (printf "%s does not belong in extraEnv. Move the setting to config." .name) -}}
  {{- end -}}
{{- end -}}
{{- if and .Values.archive.url (not .Values.archive.keySecret) (not (get .Values.config "archive-unencrypted")) -}}
  {{- fail "archive.url needs archive.keySecret, or config.archive-unencrypted." -}}
{{- end -}}
{{- end }}

{{/* Claims are taken for a cluster. If they turn out to be empty, the pods wait for it for ever. */}}
{{- define "keelson.checkEmptyClaims" -}}
{{- $name := include "keelson.name" . }}{{ $namespace := .Release.Namespace }}{{ $set := .State.set -}}
{{- if and (not $set) .State.deleted -}}
  {{- fail (printf "Claims are being deleted: %s. Install when they are gone." (join " " .State.deleted)) -}}
{{- end -}}
{{- $founders := lookup "v1" "ConfigMap" $namespace (print $name "-initial-cluster") | dig "data" "FOUNDERS" 0 | int -}}
{{- if and $founders .State.claims (not (or .State.ready .Values.existingCluster (include "keelson.founds" .))) -}}
  {{- fail (printf "An installation with replicaCount=%d did not finish. If its claims may hold data, keep that size and set existingCluster=true. To begin without data, uninstall it and run: kubectl -n %s delete pvc %s" $founders $namespace (join " " .State.claims)) -}}
{{- end -}}
{{- end }}

{{/* Pods of Bitnami's chart may remove their member, and no pod can join with the data of a removed one. */}}
{{- define "keelson.checkLeftovers" -}}
{{- $name := include "keelson.name" . }}{{ $namespace := .Release.Namespace }}{{ $wanted := int .Values.replicaCount -}}
{{- $size := int .State.size }}{{ $set := .State.set -}}
{{- $unused := list -}}
{{- range until 5 -}}
  {{- $pod := lookup "v1" "Pod" $namespace (print $name "-" .) }}{{ $claim := print "data-" $name "-" . -}}
  {{- $isInUse := and $set $pod (not (dig "metadata" "deletionTimestamp" "" $pod)) -}}
  {{- if and (has $claim $.State.claims) (not $isInUse) (ge . ($size | default $wanted)) }}{{ $unused = append $unused $claim }}{{ end -}}
  {{- if and $pod (not $size) (dig "lifecycle" "preStop" "exec" "" (first $pod.spec.containers)) -}}
    {{- fail (printf "Pod %s has a preStop command, which may remove its member. Upgrade the old release with removeMemberOnContainerTermination=false first." $pod.metadata.name) -}}
  {{- end -}}
{{- end -}}
{{- if and $unused (ne $wanted $size) -}}
  {{- fail (printf "Claims are left of other members. If the cluster still has these members, install or roll back to its size. If they were removed, run: kubectl -n %s delete pvc %s" $namespace (join " " $unused)) -}}
{{- end -}}
{{- end }}

{{/* Helm never deletes the jobs of a revision that failed, and a claim can't be deleted while their pods exist. */}}
{{- define "keelson.checkConversions" -}}
{{- $name := include "keelson.name" . }}{{ $namespace := .Release.Namespace -}}
{{- $conversions := list -}}
{{- range (lookup "batch/v1" "Job" $namespace "").items -}}
  {{- if regexMatch (printf "^%s-convert-[0-4]-[0-9]+$" $name) .metadata.name }}{{ $conversions = append $conversions .metadata.name }}{{ end -}}
{{- end -}}
{{- if $conversions -}}
  {{- fail (printf "Jobs of an earlier returnToEtcd hold the claims. When none of their pods is running, run: kubectl -n %s delete job %s" $namespace (join " " $conversions)) -}}
{{- end -}}
{{- end }}

{{/* Kubernetes would refuse a change of these only after the hooks have removed members. */}}
{{- define "keelson.checkImmutableFields" -}}
{{- $name := include "keelson.name" . }}{{ $set := .State.set -}}
{{- $claim := first ($set.spec.volumeClaimTemplates | default (list dict)) -}}
{{- $oldSize := dig "spec" "resources" "requests" "storage" "" $claim }}{{ $oldClass := dig "spec" "storageClassName" "" $claim -}}
{{- if and $claim (or (ne $oldSize .Values.persistence.size) (ne $oldClass .Values.persistence.storageClass)) -}}
  {{- fail (printf "Kubernetes can't change the claims of a StatefulSet. Keep persistence.size=%s and persistence.storageClass=%q." $oldSize $oldClass) -}}
{{- end -}}
{{- $fixed := list $set.spec.serviceName $set.spec.podManagementPolicy $set.spec.selector.matchLabels (len ($set.spec.volumeClaimTemplates | default list))
  (omit ($claim.metadata | default dict) "creationTimestamp") (omit ($claim.spec | default dict) "resources" "storageClassName" "volumeMode") -}}
{{- $ours := list (print $name "-headless") "Parallel" (include "keelson.selector" . | fromYaml) 1 (dict "name" "data") (dict "accessModes" (list "ReadWriteOnce")) -}}
{{- if ne (toJson $fixed) (toJson $ours) -}}
  {{- fail (printf "Kubernetes can't change %s of the StatefulSet %s to %s. Take it over with a stop." (toJson $fixed) $name (toJson $ours)) -}}
{{- end -}}
{{- end }}

{{/* Peer URLs and root's password are stored in the cluster, so the pods' variables can't change them. */}}
{{- define "keelson.checkMemberSettings" -}}
{{- $name := include "keelson.name" . }}{{ $set := .State.set -}}
{{- $old := dict -}}
{{- range (first $set.spec.template.spec.containers).env }}{{ $_ := set $old .name (.value | default "") }}{{ end -}}
{{- $oldUrl := get $old "ETCD_INITIAL_ADVERTISE_PEER_URLS" | replace "MY_POD_NAME" "POD_NAME" | replace "$(POD_NAME)" (print $name "-0") -}}
{{- $peerUrl := include "keelson.url" (list . "peer" (print $name "-0")) -}}
{{- if ne $oldUrl $peerUrl -}}
  {{- fail (printf "The members have addresses like %s, not %s. Keep tls.peer.enabled and clusterDomain as they were." $oldUrl $peerUrl) -}}
{{- end -}}
{{- if and .Values.auth.existingSecret (not .Values.auth.enabledByHand) (not (pick $old "ETCD_ROOT_PASSWORD" "ETCD_ROOT_PASSWORD_FILE")) -}}
  {{- fail "auth.existingSecret enables authentication only in a new cluster. Run `etcdctl user add root` with its password and `etcdctl auth enable`, then set auth.enabledByHand=true." -}}
{{- end -}}
{{- end }}

{{/* Without a StatefulSet, nothing shows whether the cluster on the claims has a password. */}}
{{- define "keelson.checkPasswordOfClaims" -}}
{{- if and .State.claims .Values.auth.existingSecret (not .Values.auth.enabledByHand) (not (include "keelson.founds" .)) -}}
  {{- fail "auth.existingSecret enables authentication only in a new cluster, and claims exist. If their cluster has it enabled, set auth.enabledByHand=true. If not, install without the secret first." -}}
{{- end -}}
{{- end }}

{{/* A restart of the pods needs a member to spare, and must not overlap with scaling. */}}
{{- define "keelson.checkRollout" -}}
{{- $name := include "keelson.name" . }}{{ $namespace := .Release.Namespace }}{{ $wanted := int .Values.replicaCount -}}
{{- $size := int .State.size }}{{ $set := .State.set -}}
{{- $checksum := dig "metadata" "annotations" "keelson/pod-checksum" "" $set -}}
{{- $restarts := ne $checksum (include "keelson.memberPodChecksum" .) -}}
{{- $members := $size | default $wanted -}}
{{- $isAccepted := eq (dig "metadata" "annotations" "keelson/outage-in-revision" "" $set) (toString .Release.Revision) -}}
{{- /* A rollout begins with the last pod, whether or not the others are ready. */ -}}
{{- if and $restarts (not $isAccepted) (gt $members 1) (eq (int .State.ready) (div $members 2 | add1 | int)) -}}
  {{- $last := printf "%s-%d" $name (sub $members 1) -}}
  {{- range lookup "v1" "Pod" $namespace $last | dig "status" "conditions" list -}}
    {{- if and (eq .type "Ready") (eq .status "True") -}}
      {{- fail (printf "This restarts %s, which the quorum needs. Get the other pods ready first. To accept an outage, run: kubectl -n %s annotate --overwrite statefulset %s keelson/outage-in-revision=%d" $last $namespace $name $.Release.Revision) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- if and $size (ne $wanted $size) -}}
  {{- /* A rollout waits for every pod to be ready, and scaling waits for the members that the rollout restarts. */ -}}
  {{- if $restarts -}}
    {{- fail (printf "This changes both the pods and their number, from %d to %d. Do it in two upgrades, the first with replicaCount=%d." $size $wanted $size) -}}
  {{- end -}}
  {{- if ne (dig "status" "currentRevision" "" $set) (dig "status" "updateRevision" "" $set) -}}
    {{- fail (printf "A rollout is not finished. Keep replicaCount=%d until it is, or roll back." $size) -}}
  {{- end -}}
  {{- /* --reuse-values takes the size of the last revision that succeeded, also if a later one has added members. */ -}}
  {{- $previous := lookup "v1" "Secret" $namespace (printf "sh.helm.release.v1.%s.v%d" .Release.Name (sub .Release.Revision 1)) -}}
  {{- if and (gt (int .State.ready) $wanted) (ne (dig "metadata" "labels" "status" "deployed" $previous) "deployed") -}}
    {{- fail (printf "The last revision did not succeed, so replicaCount=%d may be an old value. It would delete members that are ready. Upgrade with replicaCount=%d and without --wait first, or roll back." $wanted $size) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* A restore fills all volumes, and a return to etcd converts all. */}}
{{- define "keelson.checkRestoreAndReturn" -}}
{{- $wanted := int .Values.replicaCount }}{{ $size := int .State.size }}{{ $set := .State.set -}}
{{- if .Values.restore.enabled -}}
  {{- if not .Values.archive.url }}{{ fail "restore.enabled needs archive.url." }}{{ end -}}
  {{- if and (or .State.claims .Values.existingCluster) (not (dig "spec" "template" "spec" "initContainers" "" $set)) -}}
    {{- fail "A restore needs a new release without claims, and existingCluster=false." -}}
  {{- end -}}
{{- end -}}
{{- if and .Values.returnToEtcd $size (ne $wanted $size) -}}
  {{- fail (printf "returnToEtcd converts all members. Keep replicaCount=%d." $size) -}}
{{- end -}}
{{- end }}

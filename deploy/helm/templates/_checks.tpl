{{/* Refusals of values that would stop the cluster or begin a second one. The first check that fails gives the error. */}}

{{/* Rules that the schema does not express. They hold for every tool. */}}
{{- define "keelson.checkValues" -}}
{{- $name := include "keelson.name" . -}}
{{- if gt (len $name) 45 -}}
  {{- fail (printf "The name %s has more than 45 characters. Set fullnameOverride." $name) -}}
{{- end -}}
{{- /* All charts of a release share this map, so it shows another copy of this one. */ -}}
{{- $selector := include "keelson.selector" . -}}
{{- with get .Release $selector -}}
  {{- fail (printf "%s and %s would have the same labels, so each service would reach both clusters. Set nameOverride for one of them." . $name) -}}
{{- end -}}
{{- $_ := set .Release $selector $name -}}
{{- range $side, $tls := pick .Values.tls "client" "peer" -}}
  {{- $source := include "keelson.tlsSource" (list $ $side) -}}
  {{- if and $tls.enabled (not $source) -}}
    {{- fail (printf "tls.%s needs a certificate. Set tls.sharedSecret, its existingSecret, or tls.issuerRef.name." $side) -}}
  {{- end -}}
  {{- if and (eq $side "client") (eq $source "derived") (or $tls.requireCertificates (not $tls.caFile)) -}}
    {{- fail "With tls.sharedSecret, clients verify its CA and log in by password. Keep tls.client.caFile, and requireCertificates=false." -}}
  {{- end -}}
  {{- if and $tls.requireCertificates (not (and $tls.enabled $tls.caFile)) -}}
    {{- fail (printf "tls.%s.requireCertificates needs enabled=true and a caFile." $side) -}}
  {{- end -}}
{{- end -}}
{{- if and .Values.service.nodePort (eq .Values.service.type "ClusterIP") }}{{ fail "service.nodePort needs another service.type." }}{{ end -}}
{{- /* The server only warns about an unknown variable, so one that the pods already have does not stop an upgrade. */ -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "template" "spec" "containers" list | toJson -}}
{{- range $flag, $value := .Values.config -}}
  {{- $isKnown := $.Files.Lines "files/flags.txt" | has (trimPrefix "experimental-" $flag) -}}
  {{- if not (or $isKnown (kindIs "invalid" $value) (contains (include "keelson.variable" $flag | quote) $running)) -}}
    {{- fail (printf "config.%s is no flag of the server. See `etcd --help`." $flag) -}}
  {{- end -}}
{{- end -}}
{{- range .Values.extraEnv -}}
  {{- if hasPrefix "ETCD_" .name }}{{ fail (printf "%s does not belong in extraEnv. Move the setting to config." .name) }}{{ end -}}
{{- end -}}
{{- if and .Values.archive.url (not .Values.archive.keySecret) (not (get .Values.config "archive-unencrypted")) -}}
  {{- fail "archive.url needs archive.keySecret, or config.archive-unencrypted." -}}
{{- end -}}
{{- if and .Values.restore.enabled (not .Values.archive.url) }}{{ fail "restore.enabled needs archive.url." }}{{ end -}}
{{- if and .Values.maintenance (not (contains (print "," .Values.maintenance "=") (print "," (include "keelson.members" (list . .Values.replicaCount))))) -}}
  {{- fail (printf "maintenance has to name a pod, such as %s-0." $name) -}}
{{- end -}}
{{- if and (gt (int .Values.replicaCount) 1) (has (get .Values.config "force-new-cluster" | toString | lower) (list "true" "t" "1")) -}}
  {{- fail "config.force-new-cluster would make each pod a cluster of its own. Recover with the value maintenance instead." -}}
{{- end -}}
{{- end }}

{{/*
Takes the context and the new StatefulSet. Compares it with the objects in Kubernetes, which `helm template` does not see. So
these checks only refuse, and nothing that is rendered depends on them.
*/}}
{{- define "keelson.checkCluster" -}}
{{- $ := index . 0 }}{{ $name := include "keelson.name" $ }}{{ $namespace := $.Release.Namespace -}}
{{- $old := lookup "apps/v1" "StatefulSet" $namespace $name -}}
{{- $context := dict "Top" $ "Values" $.Values "Name" $name "Namespace" $namespace "Old" $old "New" (index . 1)
  "Size" (dig "metadata" "annotations" "keelson/members" 0 $old | int)
  "AcceptsOutage" (eq (dig "metadata" "annotations" "keelson/outage-in-revision" "" $old) (toString $.Release.Revision)) -}}
{{- include "keelson.checkLeftovers" $context -}}
{{- include "keelson.checkRestore" $context -}}
{{- if $old -}}
  {{- if not $context.Size }}{{ include "keelson.checkTakeover" $context }}{{ end -}}
  {{- include "keelson.checkFixedSettings" $context -}}
  {{- include "keelson.checkRollout" $context -}}
  {{- include "keelson.checkScaleDown" $context -}}
{{- end -}}
{{- end }}

{{- define "keelson.checkLeftovers" -}}
{{- range (lookup "v1" "Pod" .Namespace "").items -}}
  {{- $command := dig "lifecycle" "preStop" "exec" "command" list (first .spec.containers) -}}
  {{- if and (regexMatch (printf "^%s-[0-9]$" $.Name) .metadata.name) (not $.Size) $command -}}
    {{- fail (printf "Pod %s has a preStop command, which may remove its member. Upgrade the old release with removeMemberOnContainerTermination=false first." .metadata.name) -}}
  {{- end -}}
{{- end -}}
{{- /* Helm never deletes the jobs of a revision that failed, and they must not convert the data of a running member. */ -}}
{{- $conversions := list -}}
{{- range (lookup "batch/v1" "Job" .Namespace "").items -}}
  {{- if regexMatch (printf "^%s-convert-[-0-9]+$" $.Name) .metadata.name }}{{ $conversions = append $conversions .metadata.name }}{{ end -}}
{{- end -}}
{{- with $conversions -}}
  {{- fail (printf "Jobs of an earlier returnToEtcd hold the claims. When none of their pods is running, run: kubectl -n %s delete job %s" $.Namespace (join " " .)) -}}
{{- end -}}
{{- end }}

{{/* A restore fills only empty volumes, and would silently skip the others. */}}
{{- define "keelson.checkRestore" -}}
{{- $moment := dig "metadata" "annotations" "keelson/restored-moment" "" .Old -}}
{{- $hasClaims := or .Old (include "keelson.hasClaims" .Top) -}}
{{- $wanted := include "keelson.restoreArguments" .Top }}{{ $exists := include "keelson.clusterExists" .Top -}}
{{- if and (not .Values.restore.enabled) (ne $wanted "[]") (not $exists) (not .Old) (include "keelson.seesKubernetes" .Top) -}}
  {{- fail "restore.at, revision and history need restore.enabled=true. Without a restore, remove them, or set existingCluster=true." -}}
{{- end -}}
{{- $isSame := and (eq $moment $wanted) (or $exists (eq .Size (int .Values.replicaCount))) -}}
{{- if and .Values.restore.enabled (or $hasClaims .Values.existingCluster) (not $isSame) -}}
  {{- fail "A restore needs a new release without claims, and existingCluster=false. To keep the data or to scale, set restore.enabled=false. To restore again, first delete the StatefulSet and all its claims." -}}
{{- end -}}
{{- end }}

{{/* Kubernetes can't change some fields, and the cluster stores its peer URLs and root's password. */}}
{{- define "keelson.checkFixedSettings" -}}
{{- $claims := .Old.spec.volumeClaimTemplates | default list }}{{ $claim := first $claims -}}
{{- $size := $claim.spec.resources.requests.storage }}{{ $class := $claim.spec.storageClassName | default "" -}}
{{- if or (ne (include "keelson.bytes" $size) (include "keelson.bytes" .Values.persistence.size)) (ne $class .Values.persistence.storageClass) -}}
  {{- fail (printf "Kubernetes can't change the claims of a StatefulSet. Keep persistence.size=%s and persistence.storageClass=%q. To grow the volumes, enlarge each claim, and run: kubectl -n %s delete statefulset %s --cascade=orphan" $size $class .Namespace .Name) -}}
{{- end -}}
{{- $fixed := list -}}
{{- range list .Old.spec .New.spec -}}
  {{- $first := first .volumeClaimTemplates -}}
  {{- $fixed = append $fixed (list .serviceName .podManagementPolicy .selector.matchLabels (len .volumeClaimTemplates)
    (omit $first.metadata "creationTimestamp") (omit $first.spec "resources" "storageClassName" "volumeMode") | toJson) -}}
{{- end -}}
{{- if ne (first $fixed) (last $fixed) -}}
  {{- fail (printf "Kubernetes can't change %s of the StatefulSet %s to %s. Take it over with a stop." (first $fixed) .Name (last $fixed)) -}}
{{- end -}}

{{- $old := dict -}}
{{- range (first .Old.spec.template.spec.containers).env }}{{ $_ := set $old .name (.value | default "") }}{{ end -}}
{{- $oldUrl := get $old "ETCD_INITIAL_ADVERTISE_PEER_URLS" | replace "MY_POD_NAME" "POD_NAME" | replace "$(POD_NAME)" (print .Name "-0") -}}
{{- $peerUrl := include "keelson.url" (list .Top "peer" (print .Name "-0")) -}}
{{- if ne $oldUrl $peerUrl -}}
  {{- fail (printf "The members have addresses like %s, not %s. Keep tls.peer.enabled, tls.sharedSecret and clusterDomain as they were." $oldUrl $peerUrl) -}}
{{- end -}}
{{- if and .Values.auth.existingSecret (not .Values.auth.enabledByHand) (not (pick $old "ETCD_ROOT_PASSWORD" "ETCD_ROOT_PASSWORD_FILE")) -}}
  {{- fail "auth.existingSecret enables authentication only in a new cluster. Run `etcdctl user add root` with its password and `etcdctl auth enable`, then set auth.enabledByHand=true." -}}
{{- end -}}
{{- end }}

{{/* Kubernetes stores 1.5Gi as 1536Mi. */}}
{{- define "keelson.bytes" -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "m" 1e-3 -}}
{{- mulf (regexFind "^[0-9.]+" .) (get $units (regexFind "[a-zA-Z]*$" .)) | int64 -}}
{{- end }}

{{/* A restart of the pods needs a member to spare, and only an intended change of size removes members. */}}
{{- define "keelson.checkRollout" -}}
{{- $wanted := int .Values.replicaCount }}{{ $members := .Size | default $wanted }}{{ $release := .Top.Release -}}
{{- $annotations := .Old.metadata.annotations | default dict }}{{ $ready := dig "status" "readyReplicas" 0 .Old | int -}}
{{- $restarts := and .New.spec.replicas (ne (get $annotations "keelson/pod-checksum") (include "keelson.memberPodChecksum" .Top)) -}}
{{- /* A rollout begins with the last pod, whether or not the others are ready. */ -}}
{{- if and $restarts (not .AcceptsOutage) (gt $members 1) (eq $ready (div $members 2 | add1 | int)) -}}
  {{- $last := printf "%s-%d" .Name (sub $members 1) -}}
  {{- range lookup "v1" "Pod" .Namespace $last | dig "status" "conditions" list -}}
    {{- if and (eq .type "Ready") (eq .status "True") -}}
      {{- fail (printf "This restarts %s, which the quorum needs. Get the other pods ready first. To accept an outage, run: kubectl -n %s annotate --overwrite statefulset %s keelson/outage-in-revision=%d" $last $.Namespace $.Name $release.Revision) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if and (ne $wanted $members) (not (and .New.spec.replicas .Old.spec.replicas)) -}}
  {{- fail (printf "Members can't be added or removed while they are stopped. Keep replicaCount=%d." $members) -}}
{{- end -}}
{{- /* Pods of an earlier chart do not wait for the removal of their members. */ -}}
{{- if and (lt $wanted $members) (or $restarts (ne (toString (.Old.status).currentRevision) (toString (.Old.status).updateRevision))) -}}
  {{- fail (printf "This removes members during a rollout. Keep replicaCount=%d until the rollout is finished." $members) -}}
{{- end -}}
{{- /* --reuse-values takes the size of the last revision that succeeded, also if a later one has added members. */ -}}
{{- $previous := lookup "v1" "Secret" .Namespace (printf "sh.helm.release.v1.%s.v%d" $release.Name (sub $release.Revision 1)) -}}
{{- if and (gt $ready $wanted) (ne (dig "metadata" "labels" "status" "deployed" $previous) "deployed") -}}
  {{- fail (printf "The last revision did not succeed, so replicaCount=%d may be an old value. It would remove members that are ready. Upgrade with replicaCount=%d and without --wait first, or roll back." $wanted $members) -}}
{{- end -}}
{{- end }}

{{/*
Kubernetes ends the pods beyond replicaCount even if their members still vote. Members leave only while all others run, so a
majority of the pods that stay is not enough.
*/}}
{{- define "keelson.checkScaleDown" -}}
{{- $wanted := int .Values.replicaCount -}}
{{- if and (lt $wanted .Size) (include "keelson.clusterExists" .Top) (not .AcceptsOutage) -}}
  {{- range $number := until .Size -}}
    {{- $name := printf "%s-%d" $.Name $number }}{{ $pod := lookup "v1" "Pod" $.Namespace $name -}}
    {{- $isReady := false -}}
    {{- range dig "status" "conditions" list $pod -}}
      {{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}{{ $isReady = true }}{{ end -}}
    {{- end -}}

    {{- if and (lt $number $wanted) (not $isReady) -}}
      {{- fail (printf "Pod %s is not ready, so scaling down could cost the quorum. Keep replicaCount=%d until it is. To accept an outage, run: kubectl -n %s annotate --overwrite statefulset %s keelson/outage-in-revision=%d" $name $.Size $.Namespace $.Name $.Top.Release.Revision) -}}
    {{- end -}}
    {{- if and (ge $number $wanted) $isReady (include "keelson.stopsAtOnce" $pod) -}}
      {{- fail (printf "Pod %s may stop before its member has left, which would cost the quorum. It waits only with Kubernetes 1.28 or later. Upgrade Kubernetes first. Or remove the members, and scale down when their pods are no longer ready: kubectl -n %s exec deploy/%s-admin -- etcdctl member set %s" $name $.Namespace $.Name (include "keelson.members" (list $.Top $wanted))) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Takes a pod. Is not empty if its KEELSON_HOLD_URL lacks the pod's number. */}}
{{- define "keelson.stopsAtOnce" -}}
{{- if not (hasKey .metadata.labels "apps.kubernetes.io/pod-index") }}true{{ end -}}
{{- end }}

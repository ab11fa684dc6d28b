{{- /*
Tells a pod without data whether it founds a cluster or joins one. Pods may found it from an installation without claims until
the size changes, and never again: two new pods would be a quorum of a second cluster.

As a hook, this belongs to no revision, so a rollback can't bring the permission back. Like the claims, it outlasts the release,
so that an installation that failed can be repeated on its empty claims.
*/}}
{{- $name := print (include "keelson.name" .) "-initial-cluster" }}
{{- $state := include "keelson.state" . | fromJson }}
{{- $wanted := int .Values.replicaCount }}
{{- $founders := dig "data" "FOUNDERS" 0 (lookup "v1" "ConfigMap" .Release.Namespace $name) | int }}
{{- $isNew := not (or $state.set $state.claims) }}
{{- $isUnchanged := and (eq $founders $wanted) (or $state.set (eq (len $state.claims) $wanted)) }}
{{- $founds := and (not .Values.existingCluster) (or $isNew $isUnchanged) | empty | not -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "keelson.metadata" . | nindent 2 }}
  {{- if $state.isKnown }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-2"
  {{- end }}
data:
  FOUNDERS: {{ ternary $wanted 0 $founds | quote }}
  ETCD_INITIAL_CLUSTER_STATE: {{ ternary "new" "existing" $founds }}
  ETCD_INITIAL_CLUSTER: {{ include "keelson.members" (list . (ternary $wanted 5 $founds)) }}
  # A restore founds a cluster too. For a pod that joins, it only prints its help.
  RESTORE_ARGUMENT: {{ ternary "--if-empty" "--help" $founds }}

{{- /*
Tells a pod without data whether it founds a cluster or joins one. The permission to found ends when the cluster exists: two
new pods would be a quorum of a second cluster. A hook withdraws it after the job of scaling.yaml has reached the cluster.

As a hook, this belongs to no revision, so a rollback can't bring the permission back. Like the claims, it outlasts the release,
so that an installation that failed can be repeated on its empty claims.
*/}}

{{/* Is not empty if pods may found the cluster: in an installation without claims, and while a failed one is corrected. */}}
{{- define "keelson.founds" -}}
{{- $state := include "keelson.state" . | fromJson }}{{ $wanted := int .Values.replicaCount -}}
{{- $founders := lookup "v1" "ConfigMap" .Release.Namespace (print (include "keelson.name" .) "-initial-cluster") | dig "data" "FOUNDERS" 0 | int -}}
{{- $isNew := not (or $state.set $state.claims) -}}
{{- $isRepeated := and (eq $founders $wanted) (not $state.ready) (or $state.set (eq (len $state.claims) $wanted)) -}}
{{- if and (not .Values.existingCluster) (not .Values.returnToEtcd) (or $isNew $isRepeated) }}true{{ end -}}
{{- end }}

{{- $isKnown := (include "keelson.state" . | fromJson).isKnown }}
{{- $wanted := int .Values.replicaCount }}
{{- $foundsAt := dict "pre-install,pre-upgrade" (include "keelson.founds" . | empty | not) }}
{{- if and $isKnown (include "keelson.founds" .) }}{{ $_ := set $foundsAt "post-install,post-upgrade" false }}{{ end }}
{{- range $events, $founds := $foundsAt }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "keelson.name" $ }}-initial-cluster
  {{- include "keelson.metadata" $ | nindent 2 }}
  {{- if $isKnown }}
  annotations:
    helm.sh/hook: {{ $events }}
    # Before all other hooks, or after them.
    helm.sh/hook-weight: {{ hasPrefix "pre-" $events | ternary "-2" "1" | quote }}
  {{- end }}
data:
  FOUNDERS: {{ ternary $wanted 0 $founds | quote }}
  ETCD_INITIAL_CLUSTER_STATE: {{ ternary "new" "existing" $founds }}
  ETCD_INITIAL_CLUSTER: {{ include "keelson.members" (list $ (ternary $wanted 5 $founds)) }}
  # A restore founds a cluster too. For a pod that joins, it only prints its help.
  RESTORE_ARGUMENT: {{ ternary "--if-empty" "--help" $founds }}
{{- end }}

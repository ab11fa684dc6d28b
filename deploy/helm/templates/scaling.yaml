{{/*
Scaling, in this order:

1. A hook removes members while their pods still run, so that the cluster never lacks a quorum.
2. The StatefulSet changes. Beside it, a job adds members. That can't be a hook: one before the change would wait for pods that
   do not exist, and one after it would never run with --wait, because the new pods are not ready until they vote.
3. The hooks of removed-claims.yaml delete the claims, with whose data no pod could join again. They run only after the cluster
   has confirmed its list of members: in step 1 of an upgrade, and once more after a rollback.

No job of an earlier revision can change the membership once the hook of step 1 has begun:

* All jobs have one name, so the hook's creation deletes the earlier job.
* Helm does not wait for that job's pod. The scheduler does: it runs only one of these pods at a time in the whole cluster.
* A pod that it has not placed yet could run later, but finds no list of members. The lists are in a ConfigMap under their size,
  and a hook replaces that first.
*/}}

{{- $name := include "keelson.name" . }}
{{- $wanted := int .Values.replicaCount }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-members
  {{- include "keelson.metadata" . | nindent 2 }}
data:
  # An argument for the hook of the next revision. The hook of a rollback was rendered long ago, and learns here whether it
  # has members to remove. If not, it only prints its help, so that a cluster without a quorum can be rolled back too.
  {{- range list 1 3 }}
  shrink-to-{{ . }}: {{ gt $wanted . | ternary "--timeout=80s" "--help" }}
  {{- end }}

{{- if not .Values.returnToEtcd }}
{{- $state := include "keelson.state" . | fromJson }}
{{- $shrinks := gt (int $state.size) $wanted }}
{{- $job := print $name "-scale" }}
{{- if not $state.isKnown }}
  {{- /* A job can't be changed, and a tool that only renders the chart has no hook to delete it. */}}
  {{- $pod := include "keelson.setMembers" (list . $job "OnFailure" "--timeout=1h") }}
  {{- $job = print $job "-" (print .Release.Revision $pod | sha256sum | trunc 8) }}
{{- end }}
{{- $grow := include "keelson.setMembers" (list . $job "OnFailure" "--timeout=1h") }}
{{- $list := dict (print "members-" $wanted) (include "keelson.members" (list . $wanted)) }}

{{- /* Step 2: the job that adds members, and its list. */}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $job }}
  {{- include "keelson.metadata" . | nindent 2 }}
data: {{ toJson $list }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  {{- include "keelson.metadata" . | nindent 2 }}
spec:
  backoffLimit: 20
  template: {{- $grow | nindent 4 }}

{{- if $state.isKnown }}
{{- /* Step 1: the hooks that replace that list and that job, and remove members. */}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $job }}
  {{- include "keelson.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data: {{ toJson $list }}
{{- range $event, $mayShrink := dict "pre-upgrade" $shrinks "pre-rollback" (lt $wanted 5) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  {{- include "keelson.metadata" $ | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $event }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # With nothing to remove, the hook starts no pod, and only takes the place of the earlier job.
  completions: {{ ternary 1 0 $mayShrink }}
  # All attempts end within Helm's default timeout.
  backoffLimit: 2
  template: {{- include "keelson.setMembers" (list $ $job "Never" "$(ARGUMENT)") | nindent 4 }}
{{- end }}

{{- /* Before step 3: the hook that confirms the list of members. */}}
{{- $events := lt $wanted 5 | ternary (list "post-rollback") list }}
{{- if include "keelson.founds" . }}{{ $events = concat $events (list "post-install" "post-upgrade") }}{{ end }}
{{- if $events }}
---
# Later hooks rely on the cluster having these members: they delete claims, or end the permission to found.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  {{- include "keelson.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: {{ join "," $events }}
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 20
  template: {{- $grow | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}

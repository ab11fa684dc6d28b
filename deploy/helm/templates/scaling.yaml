{{/*
Scaling, in this order:

1. A hook removes members while their pods still run, so that the cluster never lacks a quorum.
2. The StatefulSet changes. Beside it, a job adds members. That can't be a hook: one before the change would wait for pods that
   do not exist, and one after it would never run with --wait, because the new pods are not ready until they vote.
3. Hooks delete the claims of the removed members, with whose data no pod could join again. They run only after the cluster
   has confirmed its list of members: in step 1 of an upgrade, and once more after a rollback.

No job of an earlier revision can change the membership once the hook of step 1 has begun:

* All jobs have one name, so the hook's creation deletes the earlier job.
* Helm does not wait for that job's pod. The scheduler does: it runs only one of these pods at a time in the whole cluster.
* A pod that it has not placed yet could run later, but finds no list of members. The lists are in a ConfigMap under their size,
  and a hook replaces that first.
*/}}

{{/* Takes the context, the name of the job, a restart policy and the last argument of etcdctl. Gives a pod. */}}
{{- define "keelson.setMembers" -}}
{{- $ := index . 0 }}{{ $job := index . 1 }}{{ $argument := index . 3 }}{{ $name := include "keelson.name" $ -}}
{{- $endpoints := list -}}
{{- range until (min $.Values.replicaCount 3 | int) -}}
  {{- $endpoints = append $endpoints (include "keelson.url" (list $ "client" (print $name "-" .))) -}}
{{- end -}}
{{- include "keelson.jobPod" $ }}
  restartPolicy: {{ index . 2 }}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        # All nodes that can run the image have the same value for this key.
        - topologyKey: kubernetes.io/os
          labelSelector:
            matchLabels: {job-name: {{ $job }}}
  containers:
    - name: member-set
      {{- include "keelson.container" $ | nindent 6 }}
      resources: {{ toJson $.Values.jobResources }}
      command: [/usr/local/bin/etcdctl, member, set, $(MEMBERS), {{ $argument }}]
      env:
        - name: MEMBERS
          valueFrom: {configMapKeyRef: {name: {{ $job }}, key: members-{{ $.Values.replicaCount }}}}
        - {name: ETCDCTL_ENDPOINTS, value: {{ join "," $endpoints | quote }}}
        {{- if eq $argument "$(ARGUMENT)" }}
        - name: ARGUMENT
          valueFrom: {configMapKeyRef: {name: {{ $name }}-members, key: shrink-to-{{ $.Values.replicaCount }}}}
        {{- end }}
        {{- if $.Values.auth.existingSecret }}
        # This limits the login, for which a busy member needs more than the default.
        - {name: ETCDCTL_DIAL_TIMEOUT, value: 20s}
        - {name: ETCDCTL_USER, value: root}
        - {name: ETCDCTL_PASSWORD_FILE, value: /etc/etcd/root/{{ $.Values.auth.passwordKey }}}
        {{- end }}
        {{- include "keelson.etcdctlTls" $ | trim | nindent 8 }}
      {{- $secrets := pick (include "keelson.secrets" $ | fromJson) "root" "client" }}
      volumeMounts:
        {{- range $volume, $_ := $secrets }}
        - {name: {{ $volume }}, mountPath: /etc/etcd/{{ $volume }}, readOnly: true}
        {{- end }}
  volumes:
    {{- range $volume, $secret := $secrets }}
    - {name: {{ $volume }}, secret: {secretName: {{ $secret }}}}
    {{- end }}
{{- end }}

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
{{- range untilStep $wanted 5 1 }}
---
# Helm deletes the claim of this name before it creates the hook, and then the hook. No volume matches it meanwhile.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-{{ . }}
  {{- include "keelson.metadata" $ | nindent 2 }}
  annotations:
    helm.sh/hook: post-rollback{{ if $shrinks }},post-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  storageClassName: ""
  selector:
    matchLabels: {app.kubernetes.io/component: removed-member}
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Mi}
{{- end }}
{{- end }}
{{- end }}

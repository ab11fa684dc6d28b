{{/*
Scaling, in this order:

1. A hook removes members while their pods still run, so that the cluster never lacks a quorum.
2. The StatefulSet changes. Beside it, a job adds members. That can't be a hook: one before the change would wait for pods that
   do not exist, and one after it would never run with --wait, because the new pods are not ready until they vote.
3. Hooks delete the claims of the removed members, with whose data no pod could join again. They run only after the cluster
   has confirmed its list of members: in step 1 of an upgrade, and once more after a rollback.
*/}}

{{/* Takes the context, a restart policy and the last argument of etcdctl. Gives a pod. */}}
{{- define "keelson.setMembers" -}}
{{- $ := index . 0 }}{{ $argument := index . 2 }}{{ $name := include "keelson.name" $ -}}
{{- $endpoints := list -}}
{{- range until (min $.Values.replicaCount 3 | int) -}}
  {{- $endpoints = append $endpoints (include "keelson.url" (list $ "client" (print $name "-" .))) -}}
{{- end -}}
{{- include "keelson.jobPod" $ }}
  restartPolicy: {{ index . 1 }}
  containers:
    - name: member-set
      {{- include "keelson.container" $ | nindent 6 }}
      resources: {{ toJson $.Values.jobResources }}
      command:
        - /usr/local/bin/etcdctl
        - member
        - set
        - {{ include "keelson.members" (list $ $.Values.replicaCount) }}
        - {{ $argument }}
      env:
        - {name: ETCDCTL_ENDPOINTS, value: {{ join "," $endpoints | quote }}}
        {{- if eq $argument "$(ARGUMENT)" }}
        - name: ARGUMENT
          valueFrom: {configMapKeyRef: {name: {{ $name }}-members, key: shrink-to-{{ $.Values.replicaCount }}}}
        {{- end }}
        {{- with $.Values.auth.existingSecret }}
        - {name: ETCDCTL_USER, value: root}
        - name: ETCDCTL_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ quote . }}, key: {{ quote $.Values.auth.passwordKey }}}}
        {{- end }}
  {{- if $.Values.tls.client.enabled }}
        {{- include "keelson.etcdctlTls" $ | trim | nindent 8 }}
      volumeMounts:
        - {name: client, mountPath: /etc/etcd/client, readOnly: true}
  volumes:
    - {name: client, secret: {secretName: {{ include "keelson.tlsSecret" (list $ "client") }}}}
  {{- end }}
{{- end }}

{{- if not .Values.returnToEtcd }}
{{- $name := include "keelson.name" . }}
{{- $wanted := int .Values.replicaCount }}
{{- $shrinks := gt (int (include "keelson.state" . | fromJson).size) $wanted }}
{{- $pod := include "keelson.setMembers" (list . "OnFailure" "--timeout=1h") | fromYaml }}
{{- /*
A new pod ends with an error until it has been added, and Helm 4 takes that for a failure unless it still waits for a job. So
the job goes on until Kubernetes knows that the last pod is ready, which is when this service reaches it.
*/}}
{{- $command := list "/usr/local/bin/etcd" "healthcheck" (print "http://" $name "-last:2381") }}
{{- $ready := merge (dict "name" "ready" "command" $command "resources" .Values.jobResources) (include "keelson.container" . | fromYaml) }}
{{- $_ := set (set $pod.spec "initContainers" $pod.spec.containers) "containers" (list $ready) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-last
  {{- include "keelson.metadata" . | nindent 2 }}
spec:
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ sub $wanted 1 }}
  ports:
    - {name: ready, port: 2381}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* A job can't be changed, so each revision has its own. Some tools always render revision 1. */}}
  name: {{ $name }}-members-{{ print .Release.Revision (toJson $pod) | sha256sum | trunc 8 }}
  {{- include "keelson.metadata" . | nindent 2 }}
spec:
  backoffLimit: 20
  template: {{- toYaml $pod | nindent 4 }}
{{- if lt $wanted 5 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-shrink
  {{- include "keelson.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if $shrinks }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # All attempts end within Helm's default timeout.
  backoffLimit: 2
  {{- /* In a cluster of one, two new pods would restore a second cluster. So a rollback to a restore needs its members. */}}
  {{- $argument := ternary "--timeout=80s" "$(ARGUMENT)" .Values.restore.enabled }}
  template: {{- include "keelson.setMembers" (list . "Never" $argument) | nindent 4 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-confirm
  {{- include "keelson.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: post-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 20
  template: {{- include "keelson.setMembers" (list . "OnFailure" "--timeout=1h") | nindent 4 }}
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

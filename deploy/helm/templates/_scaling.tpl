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

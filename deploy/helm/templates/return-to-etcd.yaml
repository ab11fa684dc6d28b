{{- /* Takes the context and the number of a pod. */ -}}
{{- define "keelson.conversion" -}}
{{- $ := index . 0 }}{{ $name := include "keelson.name" $ -}}
apiVersion: batch/v1
kind: Job
metadata: {name: {{ $name }}-convert-{{ index . 1 }}}
spec:
  # The data directory is locked until its member has stopped.
  backoffLimit: 4
  template:
    {{- include "keelson.jobPod" $ | nindent 4 }}
      restartPolicy: Never
      containers:
        - name: etcdutl
          {{- include "keelson.container" $ | nindent 10 }}
          resources: {{ toJson $.Values.resources }}
          command: [/usr/local/bin/etcdutl, convert, --data-dir=/var/lib/etcd/data, --to=bolt, --target-version={{ $.Values.returnToEtcd }}]
          {{- include "keelson.mounts" dict | nindent 10 }}
            - {name: data, mountPath: /var/lib/etcd}
      {{- include "keelson.volumes" dict | nindent 6 }}
        - {name: data, persistentVolumeClaim: {claimName: data-{{ $name }}-{{ index . 1 }}}}
{{- end }}
{{- range until (empty .Values.returnToEtcd | ternary 0 (int .Values.replicaCount)) }}
---
{{ include "keelson.conversion" (list $ .) | list $ "conversion" | include "keelson.object" }}
{{- end }}

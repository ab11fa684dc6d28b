{{- if .Values.returnToEtcd }}
{{- $name := include "keelson.name" . }}
{{- range until (int .Values.replicaCount) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-convert-{{ . }}-{{ $.Release.Revision }}
  {{- include "keelson.metadata" $ | nindent 2 }}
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
          command:
            - /usr/local/bin/etcdutl
            - convert
            - --data-dir=/var/lib/etcd/data
            - --to=bolt
            - --target-version={{ $.Values.returnToEtcd }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: data, mountPath: /var/lib/etcd}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: data, persistentVolumeClaim: {claimName: data-{{ $name }}-{{ . }}}}
{{- end }}
{{- end }}

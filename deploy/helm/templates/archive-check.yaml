{{- /* The pods restore nothing from an empty archive, so a wrong URL would silently give an empty cluster. */ -}}
{{- if and .Values.restore.enabled (not (include "keelson.state" . | fromJson).size) -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "keelson.name" . }}-archive-check
  {{- include "keelson.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    {{- include "keelson.jobPod" . | nindent 4 }}
      restartPolicy: Never
      containers:
        - name: etcdutl
          {{- include "keelson.container" . | nindent 10 }}
          resources: {{ toJson $.Values.jobResources }}
          command:
            - /usr/local/bin/etcdutl
            - archive
            - list
            {{- include "keelson.archiveArguments" . | nindent 12 }}
          env: {{ toJson .Values.extraEnv }}
          {{- with .Values.archive.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          {{- include "keelson.archiveMounts" . | nindent 10 }}
      volumes:
        {{- include "keelson.archiveVolumes" . | nindent 8 }}
{{- end }}

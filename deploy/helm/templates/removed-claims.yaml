{{- /* Step 3 of scaling.yaml: deletes the claims of the members that were removed. */}}
{{- $name := include "keelson.name" . }}
{{- $wanted := int .Values.replicaCount }}
{{- $state := include "keelson.state" . | fromJson }}
{{- $shrinks := gt (int $state.size) $wanted }}
{{- if and $state.isKnown (not .Values.returnToEtcd) }}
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

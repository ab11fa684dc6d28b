{{- /* `helm test`: every member has to complete a linearizable read, and must have no alarm. */ -}}
{{- define "keelson.test" -}}
{{ include "keelson.jobPod" . }}
  restartPolicy: Never
  containers:
    - name: health
      command: [/usr/local/bin/etcdctl, endpoint, health, --command-timeout=1m]
      {{- include "keelson.rootContainer" (list . (include "keelson.endpoints" .)) | nindent 6 }}
  {{- include "keelson.volumes" (pick (include "keelson.secrets" . | fromJson) "root" "client") | nindent 2 }}
{{- end }}
{{- /* A pod can't be changed. With this name, `kubectl apply` succeeds even if the chart was rendered without --skip-tests. */}}
{{- $pod := include "keelson.test" . }}
{{- $name := print (include "keelson.name" .) "-test-" (print $pod (.Values.patches).test | sha256sum | trunc 5) }}
{{- $head := dict "apiVersion" "v1" "kind" "Pod" "metadata" (dict "name" $name "annotations" (dict "helm.sh/hook" "test")) }}
{{- merge $head (fromYaml $pod) | toYaml | list . "test" | include "keelson.object" }}

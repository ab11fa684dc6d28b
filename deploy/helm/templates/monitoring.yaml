{{- if .Values.monitoring.enabled -}}
{{- $job := include "keelson.prometheusJob" . -}}
{{- $metadata := merge (include "keelson.metadata" . | fromYaml) (dict "name" (include "keelson.name" .) "labels" .Values.monitoring.labels) -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "keelson.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ .Values.monitoring.interval }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ quote $job }}}
        # A pod keeps its name when it restarts, but not its address.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  {{- /* Each release has alerts for its own members only. */}}
  {{- .Files.Get "files/alerts.yml" | replace `job=~".*etcd.*"` (printf "job=%q" $job) | trim | nindent 2 }}
    # A pod that is pending or deleted is no target, so the rules above do not see it.
    - name: etcd-pods
      rules:
        - alert: etcdPodMissing
          expr: count by (job) (up{job={{ quote $job }}}) < {{ .Values.replicaCount }}
          for: 3m
          labels: {severity: warning}
          annotations:
            summary: {{ $job }} has fewer than {{ .Values.replicaCount }} running pods
            description: kubectl describe pod tells why one does not start.
        - alert: etcdNoPods
          expr: absent(up{job={{ quote $job }}})
          for: 3m
          labels: {severity: critical}
          annotations:
            summary: {{ $job }} has no running pod
            description: Nothing can be read or written. If pods do run, Prometheus does not select the PodMonitor.
{{- end }}

{{- include "keelson.check" . }}
{{- $name := include "keelson.name" . }}
{{- $founders := int (include "keelson.state" . | fromJson).founders -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-members
  {{- include "keelson.metadata" . | nindent 2 }}
data:
  # The next upgrade reads these.
  size: {{ quote .Values.replicaCount }}
  founders: {{ quote $founders }}
  peerUrl: {{ include "keelson.url" (list . "peer" (print $name "-0")) }}
  # An argument for the hook of the next revision. The hook of a rollback was rendered long ago, and learns here whether it
  # has members to remove. If not, it only prints its help, so that a cluster without a quorum can be rolled back too.
  {{- range list 1 3 }}
  shrink-to-{{ . }}: {{ gt (int $.Values.replicaCount) . | ternary "--timeout=80s" "--help" }}
  {{- end }}
  # A file for each pod. One that joins lists the cluster as it is then: the pods before it, and itself. Pod 0 joins
  # only when it has lost its data, and needs any other members.
  {{- range until 5 }}
  {{- $pod := print $name "-" . }}
  {{- $isFounder := lt . $founders }}
  {{ $pod }}.yaml: |
    name: {{ $pod }}
    advertise-client-urls: {{ include "keelson.url" (list $ "client" $pod) }}
    initial-advertise-peer-urls: {{ include "keelson.url" (list $ "peer" $pod) }}
    initial-cluster: {{ include "keelson.members" (list $ (ternary $founders (eq . 0 | ternary 3 (add1 .)) $isFounder)) }}
    initial-cluster-state: {{ ternary "new" "existing" $isFounder }}
    {{- include "keelson.settings" $ | nindent 4 }}
  {{- end }}

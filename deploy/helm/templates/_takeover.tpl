{{/* The checks for the StatefulSet of another chart. They take the context that keelson.checkCluster makes. */}}

{{- define "keelson.checkTakeover" -}}
{{- $container := first .Old.spec.template.spec.containers -}}
{{- /* These come first, because later errors advise a stop. */ -}}
{{- if not .Old.spec.volumeClaimTemplates -}}
  {{- fail (printf "The StatefulSet %s has no claims, so a takeover or a stop would delete its data. Install a release with another name, and copy the keys with `etcdctl make-mirror`." .Name) -}}
{{- end -}}
{{- if has "Delete" (values (.Old.spec.persistentVolumeClaimRetentionPolicy | default dict)) -}}
  {{- fail (printf "A stop of the StatefulSet %s would delete its claims. Upgrade the old release with whenDeleted=Retain and whenScaled=Retain in persistentVolumeClaimRetentionPolicy first." .Name) -}}
{{- end -}}
{{- if or (not .Values.existingCluster) (ne (int .Old.spec.replicas) (int .Values.replicaCount)) -}}
  {{- fail (printf "To take over the StatefulSet %s, set existingCluster=true and replicaCount=%d." .Name (int .Old.spec.replicas)) -}}
{{- end -}}
{{- range compact (list .Values.auth.existingSecret .Values.auth.jwt.existingSecret) -}}
  {{- $secret := lookup "v1" "Secret" $.Namespace . -}}
  {{- if or (not $secret) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $secret) $.Top.Release.Name) -}}
    {{- fail (printf "The secret %s has to be a copy that exists outside the old release, whose secrets Helm deletes." .) -}}
  {{- end -}}
{{- end -}}
{{- if or $container.args (contains `"name":"configuration"` (toJson $container.volumeMounts)) -}}
  {{- fail (printf "The StatefulSet %s has settings in arguments or a file. Copy them to config, and take it over with a stop." .Name) -}}
{{- end -}}
{{- end }}

{{/* Names every setting of the old objects that the new ones lack, unless takeoverDrops lists it. */}}
{{- define "keelson.checkDrops" -}}
{{- $service := include "keelson.service" .Top | list .Top "service" | include "keelson.object" | fromYaml -}}
{{- $policy := include "keelson.networkPolicy" .Top | list .Top "networkPolicy" | include "keelson.object" | fromYaml -}}
{{- $new := include "keelson.takeoverSettings" (list . .New $service (ternary $policy dict .Values.networkPolicy.enabled)) | fromJson -}}
{{- $old := include "keelson.takeoverSettings" (list . .Old (lookup "v1" "Service" .Namespace .Name) (lookup "networking.k8s.io/v1" "NetworkPolicy" .Namespace .Name)) | fromJson -}}
{{- $_ := set $new "env" (merge $new.env (dict "ETCD_LOG_LEVEL" "info" "ETCD_AUTH_TOKEN" "simple")) -}}
{{- $kinds := list "batch/v1/CronJob" -}}
{{- if and (not .Values.monitoring.enabled) (.Top.Capabilities.APIVersions.Has "monitoring.coreos.com/v1") -}}
  {{- $kinds = concat $kinds (list "monitoring.coreos.com/v1/PodMonitor" "monitoring.coreos.com/v1/PrometheusRule") -}}
{{- end -}}
{{- range $kind := $kinds }}{{ range (lookup (dir $kind) (base $kind) $.Namespace "").items -}}
  {{- if and (hasPrefix $.Name .metadata.name) (eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Top.Release.Name) -}}
    {{- $_ := set $old (print (base $kind) "/" .metadata.name) "exists" -}}
  {{- end -}}
{{- end }}{{ end -}}
{{- with include "keelson.dropped" (list "" $old $new (.Values.takeoverDrops | default list)) -}}
  {{- fail (printf "The takeover would drop or change these settings:%s\nGive each the same value in this chart, or list its name in takeoverDrops. Auto TLS needs a takeover with a stop." .) -}}
{{- end -}}
{{- end }}

{{/* Takes the context, a StatefulSet, a service and a network policy. Gives their settings without a chart's layout, as JSON. */}}
{{- define "keelson.takeoverSettings" -}}
{{- $ := index . 0 }}{{ $template := (index . 1).spec.template }}{{ $service := index . 2 }}{{ $policy := index . 3 -}}
{{- $pod := $template.spec }}{{ $container := first $pod.containers -}}
{{- /* Paths change, and other values may be secret. Of such a variable, only the name counts. */ -}}
{{- $env := dict "ETCD_AUTO_COMPACTION_RETENTION" "0" -}}
{{- range $container.envFrom -}}
  {{- $source := lookup "v1" (empty .secretRef | ternary "ConfigMap" "Secret") $.Namespace (.secretRef | default .configMapRef).name -}}
  {{- range $variable, $_ := $source.data }}{{ $_ := set $env $variable "set" }}{{ end -}}
{{- end -}}
{{- range $container.env -}}
  {{- $variable := eq .name "ETCD_ROOT_PASSWORD" | ternary "ETCD_ROOT_PASSWORD_FILE" .name -}}
  {{- $isShown := and .value (hasPrefix "ETCD_" $variable) (not (regexMatch "_FILE$|PASSWORD" $variable)) -}}
  {{- $_ := set $env $variable (empty $isShown | ternary "set" (regexReplaceAll "key=[^,]*" (toString .value) "key=…")) -}}
{{- end -}}
{{- $env = omit $env "BITNAMI_DEBUG" "MY_POD_IP" "MY_POD_NAME" "MY_STS_NAME" "ALLOW_NONE_AUTHENTICATION" "ETCD_NAME" "ETCD_DATA_DIR" "ETCD_ON_K8S"
  "ETCD_ADVERTISE_CLIENT_URLS" "ETCD_LISTEN_METRICS_URLS" "ETCD_INITIAL_ADVERTISE_PEER_URLS" "ETCD_INITIAL_CLUSTER" "ETCD_INITIAL_CLUSTER_STATE"
  "ETCD_INITIAL_CLUSTER_TOKEN" "ETCD_CLUSTER_DOMAIN" "ETCD_DISASTER_RECOVERY" "ETCD_START_FROM_SNAPSHOT" -}}
{{- $names := dict -}}
{{- range $field := list "containers" "initContainers" "volumes" }}{{ range get $pod $field | default list -}}
  {{- if not (regexMatch "^(empty-dir|volume-permissions|etcd-(jwt-token|secrets|client-certs|peer-certs))$" .name) }}{{ $_ := set $names (print $field "." .name) "exists" }}{{ end -}}
{{- end }}{{ end -}}
{{- $spec := omit $pod "containers" "initContainers" "volumes" "securityContext" "serviceAccount" "serviceAccountName" "terminationGracePeriodSeconds" | deepCopy -}}
{{- $_ := unset (($spec.affinity).podAntiAffinity | default dict) "preferredDuringSchedulingIgnoredDuringExecution" -}}
{{- $spec = merge $spec $names (pick $container "command") (pick ($pod.securityContext | default dict) "sysctls" "supplementalGroups") (dict "dnsPolicy" "ClusterFirst" "restartPolicy" "Always" "schedulerName" "default-scheduler"
  "labels" (omit $template.metadata.labels "helm.sh/chart" "app.kubernetes.io/version" "app.kubernetes.io/managed-by")
  "annotations" (omit ($template.metadata.annotations | default dict) "checksum/token-secret" "kubectl.kubernetes.io/restartedAt" "prometheus.io/port")) -}}
{{- $account := lookup "v1" "ServiceAccount" $.Namespace ($pod.serviceAccountName | default "default") -}}
{{- $helm := list "meta.helm.sh/release-name" "meta.helm.sh/release-namespace" -}}
{{- $exposed := merge (omit ($service.spec | default dict) "clusterIP" "clusterIPs" "ipFamilies" "selector" "ports" "healthCheckNodePort") (pick (first (($service.spec).ports | default (list dict))) "port" "nodePort")
  (dict "annotations" (omit (($service.metadata).annotations | default dict) (first $helm) (last $helm)) "sessionAffinity" "None" "ipFamilyPolicy" "SingleStack"
  "internalTrafficPolicy" "Cluster" "externalTrafficPolicy" "Cluster" "allocateLoadBalancerNodePorts" "true") -}}
{{- $sources := list }}{{ range ($policy.spec).ingress }}{{ if contains "2379" (toJson .ports) }}{{ $sources = concat $sources (.from | default list) }}{{ end }}{{ end -}}
{{- dict "env" $env "pod" $spec "resources" $container.resources "service" $exposed "serviceAccount" (omit (($account.metadata).annotations | default dict) (first $helm) (last $helm))
  "networkPolicy" (dict "clients" $sources "egress" (compact (($policy.spec).egress | default list))) | toJson -}}
{{- end }}

{{/* Takes a path, two maps, and the paths to leave out. Gives a line for each value of the first map that the second lacks. */}}
{{- define "keelson.dropped" -}}
{{- $prefix := index . 0 }}{{ $new := index . 2 }}{{ $accepted := index . 3 -}}
{{- range $key, $value := index . 1 -}}
  {{- $path := print $prefix $key }}{{ $other := get $new $key }}{{ $isKept := or (not $value) (eq (toString $value) (toString $other)) -}}
  {{- if kindIs "slice" $value }}{{ $isKept = true }}{{ range $value }}{{ $isKept = and $isKept (has . ($other | default list)) }}{{ end }}{{ end -}}
  {{- if or $isKept (has $path $accepted) (and (eq (toString $value) "set") $other) -}}
  {{- else if kindIs "map" $value }}{{ include "keelson.dropped" (list (print $path ".") $value ($other | default dict) $accepted) -}}
  {{- else }}{{ printf "\n  %s: %s" $path (toJson $value) -}}
  {{- end -}}
{{- end -}}
{{- end }}

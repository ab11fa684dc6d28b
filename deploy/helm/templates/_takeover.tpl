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
{{- include "keelson.checkDrops" . -}}
{{- if or $container.args (contains `"name":"configuration"` (toJson $container.volumeMounts)) -}}
  {{- fail (printf "The StatefulSet %s has settings in arguments or a file. Copy them to config, and take it over with a stop." .Name) -}}
{{- end -}}
{{- end }}

{{/* Names every setting of the old objects that the new ones lack, unless takeoverDrops lists it. */}}
{{- define "keelson.checkDrops" -}}
{{- $old := dict "statefulSet" .Old "account" (lookup "v1" "ServiceAccount" .Namespace (.Old.spec.template.spec.serviceAccountName | default "default"))
  "service" (lookup "v1" "Service" .Namespace .Name) "headlessService" (lookup "v1" "Service" .Namespace (print .Name "-headless"))
  "networkPolicy" (lookup "networking.k8s.io/v1" "NetworkPolicy" .Namespace .Name) "podDisruptionBudget" (lookup "policy/v1" "PodDisruptionBudget" .Namespace .Name) -}}
{{- $new := dict "statefulSet" .New "account" (lookup "v1" "ServiceAccount" .Namespace .Values.serviceAccountName) -}}
{{- range $key := list "service" "headlessService" "networkPolicy" "podDisruptionBudget" -}}
  {{- $object := include (print "keelson." $key) $.Top | list $.Top $key | include "keelson.object" | fromYaml -}}
  {{- $_ := set $new $key (dig $key "enabled" true (pick $.Values $key) | ternary $object dict) -}}
{{- end -}}
{{- $old = include "keelson.takeoverSettings" (set $old "namespace" .Namespace) | fromJson -}}
{{- $new = include "keelson.takeoverSettings" (set $new "namespace" .Namespace) | fromJson -}}
{{- $_ := merge $new.env (dict "ETCD_LOG_LEVEL" "info" "ETCD_AUTH_TOKEN" "simple") -}}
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

{{/* Takes the objects of a release. Gives their settings as JSON, without a chart's layout, and with Kubernetes' defaults. */}}
{{- define "keelson.takeoverSettings" -}}
{{- $template := .statefulSet.spec.template }}{{ $pod := $template.spec }}{{ $container := first $pod.containers -}}
{{- /* Paths change, and other variables than etcd's may be secret. Of these, only the name counts. */ -}}
{{- $variables := dict "ETCD_AUTO_COMPACTION_RETENTION" "0" }}{{ $env := dict -}}
{{- range $from := $container.envFrom -}}
  {{- $source := lookup "v1" (empty .secretRef | ternary "ConfigMap" "Secret") $.namespace (.secretRef | default .configMapRef).name -}}
  {{- range $name, $value := $source.data }}{{ $_ := set $variables $name (empty $from.secretRef | ternary $value "from another object") }}{{ end -}}
{{- end -}}
{{- range $container.env }}{{ $_ := set $variables .name (empty .valueFrom | ternary .value "from another object") }}{{ end -}}
{{- range $name, $value := omit $variables "BITNAMI_DEBUG" "MY_POD_IP" "MY_POD_NAME" "MY_STS_NAME" "ALLOW_NONE_AUTHENTICATION" "ETCD_NAME" "ETCD_DATA_DIR"
  "ETCD_ON_K8S" "ETCD_ADVERTISE_CLIENT_URLS" "ETCD_LISTEN_METRICS_URLS" "ETCD_INITIAL_ADVERTISE_PEER_URLS" "ETCD_INITIAL_CLUSTER" "ETCD_INITIAL_CLUSTER_STATE"
  "ETCD_INITIAL_CLUSTER_TOKEN" "ETCD_CLUSTER_DOMAIN" "ETCD_DISASTER_RECOVERY" "ETCD_START_FROM_SNAPSHOT" -}}
  {{- $isShown := and (hasPrefix "ETCD_" $name) (not (regexMatch "_FILE$|PASSWORD" $name)) -}}
  {{- $_ := set $env (eq $name "ETCD_ROOT_PASSWORD" | ternary "ETCD_ROOT_PASSWORD_FILE" $name) (ternary (regexReplaceAll "key=[^,]*" ($value | default "") "key=…") "set" $isShown) -}}
{{- end -}}

{{- $spec := omit $pod "containers" "initContainers" "volumes" "securityContext" "serviceAccount" "serviceAccountName" "terminationGracePeriodSeconds" | deepCopy -}}
{{- $_ := unset (($spec.affinity).podAntiAffinity | default dict) "preferredDuringSchedulingIgnoredDuringExecution" -}}
{{- range $field := list "containers" "initContainers" "volumes" }}{{ range get $pod $field | default list -}}
  {{- if not (regexMatch "^(empty-dir|volume-permissions|etcd-(jwt-token|secrets|client-certs|peer-certs))$" .name) }}{{ $_ := set $spec (print $field "." .name) "exists" }}{{ end -}}
{{- end }}{{ end -}}
{{- $_ := merge $spec (pick $container "command") (pick ($pod.securityContext | default dict) "sysctls" "supplementalGroups")
  (dict "dnsPolicy" "ClusterFirst" "restartPolicy" "Always" "schedulerName" "default-scheduler") (include "keelson.ownMetadata" $template | fromJson) -}}

{{- $ports := (.service.spec).ports | default (list dict) }}{{ $otherPorts := list -}}
{{- range rest $ports }}{{ if ne (int .port) 2380 }}{{ $otherPorts = append $otherPorts .port }}{{ end }}{{ end -}}
{{- $service := merge (omit (.service.spec | default dict) "clusterIP" "clusterIPs" "ipFamilies" "selector" "ports" "healthCheckNodePort")
  (pick (first $ports) "port" "nodePort") (include "keelson.ownMetadata" .service | fromJson) (dict "otherPorts" $otherPorts "sessionAffinity" "None"
  "ipFamilyPolicy" "SingleStack" "internalTrafficPolicy" "Cluster" "externalTrafficPolicy" "Cluster" "allocateLoadBalancerNodePorts" "true") -}}

{{- $policy := dict "clients" list "otherIngress" list "egress" (compact ((.networkPolicy.spec).egress | default list)) -}}
{{- range (.networkPolicy.spec).ingress -}}
  {{- if contains "2379" (toJson .ports) }}{{ $_ := set $policy "clients" (concat $policy.clients (.from | default list)) -}}
  {{- else }}{{ $_ := set $policy "otherIngress" (append $policy.otherIngress .) }}{{ end -}}
{{- end -}}
{{- /* Bitnami's default tolerates no fewer evictions than this chart's. */ -}}
{{- $budget := omit (.podDisruptionBudget.spec | default dict) "selector" -}}
{{- if eq (toString $budget.minAvailable) "51%" }}{{ $budget = dict "maxUnavailable" 1 }}{{ end -}}
{{- dict "env" $env "pod" $spec "resources" $container.resources "service" $service "networkPolicy" $policy "podDisruptionBudget" $budget
  "headlessService" (include "keelson.ownMetadata" .headlessService | fromJson) "serviceAccount" (include "keelson.ownMetadata" .account | fromJson).annotations | toJson -}}
{{- end }}

{{/* Takes an object. Gives its labels and annotations as JSON, without those of Helm and of a chart's layout. */}}
{{- define "keelson.ownMetadata" -}}
{{- $own := dict "labels" dict "annotations" dict -}}
{{- range $field, $kept := $own }}{{ range $key, $value := get ($.metadata | default dict) $field | default dict -}}
  {{- if not (regexMatch `^((meta\.)?helm\.sh|(app|kubectl|service\.alpha)\.kubernetes\.io|checksum)/|^prometheus\.io/port$` $key) }}{{ $_ := set $kept $key $value }}{{ end -}}
{{- end }}{{ end -}}
{{- toJson $own -}}
{{- end }}

{{/* Takes a path, two maps, and the paths to leave out. Gives a line for each value of the first map that the second lacks. */}}
{{- define "keelson.dropped" -}}
{{- $prefix := index . 0 }}{{ $new := index . 2 }}{{ $accepted := index . 3 -}}
{{- range $key, $value := index . 1 -}}
  {{- $path := print $prefix $key }}{{ $other := get $new $key }}{{ $isKept := or (not $value) (eq (toString $value) (toString $other)) -}}
  {{- if kindIs "slice" $value }}{{ $isKept = true }}{{ range $value }}{{ $isKept = and $isKept (has . ($other | default list)) }}{{ end }}{{ end -}}
  {{- if or $isKept (has $path $accepted) -}}
  {{- else if kindIs "map" $value }}{{ include "keelson.dropped" (list (print $path ".") $value ($other | default dict) $accepted) -}}
  {{- else }}{{ printf "\n  %s: %s" $path (toJson $value) -}}
  {{- end -}}
{{- end -}}
{{- end }}

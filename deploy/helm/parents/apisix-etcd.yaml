# Values for this chart, as the release apisix-etcd beside APISIX. They are the defaults that APISIX gives to Bitnami's chart.
config: {auto-compaction-mode: periodic, auto-compaction-retention: 1h}
persistence: {size: 8Gi}
# The owner of the files on volumes of Bitnami's chart.
podSecurityContext: {runAsUser: 1001, runAsGroup: 1001, fsGroup: 1001}

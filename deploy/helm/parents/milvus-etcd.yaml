# Values for this chart, as the release milvus-etcd beside Milvus. They are the defaults that Milvus gives to Bitnami's chart.
config:
  auto-compaction-mode: revision
  auto-compaction-retention: "1000"
  quota-backend-bytes: 4294967296
  heartbeat-interval: 500
  election-timeout: 2500
persistence: {size: 10Gi}
# The owner of the files on volumes of Bitnami's chart.
podSecurityContext: {runAsUser: 1001, runAsGroup: 1001, fsGroup: 1001}

# Values for taking over a release of Bitnami's chart that has its defaults (docs/operating/takeover.md). Copy this file,
# and adapt it to the output of `helm get values RELEASE`. NAME stands for the name of the StatefulSet.
replicaCount: 1
existingCluster: true

persistence:
  size: 8Gi
  storageClass: ""

# Remove the password if auth.rbac.create was false, and jwt if the tokens were simple ones.
auth:
  existingSecret: NAME-copy
  passwordKey: etcd-root-password
  jwt:
    existingSecret: NAME-jwt-token-copy

# That chart does not compact the history unless autoCompactionRetention is set. Add the ETCD_* variables of its extraEnvVars
# as flags: quota-backend-bytes for ETCD_QUOTA_BACKEND_BYTES.
config:
  auto-compaction-retention: "0"

# Its default preset. Keelson needs less: to lower these, add "resources" to takeoverDrops.
resources:
  requests: {cpu: 250m, memory: 256Mi, ephemeral-storage: 50Mi}
  limits: {cpu: 375m, memory: 384Mi, ephemeral-storage: 2Gi}

# The owner of the files on the volumes.
podSecurityContext:
  runAsUser: 1001
  runAsGroup: 1001
  fsGroup: 1001

# With TLS from secrets, also set tls.client and tls.peer. The default keys there are cert.pem and key.pem.

# Values for this chart, as the release mayastor-etcd beside Mayastor. They are the defaults that Mayastor gives to Bitnami's chart.
config: {auto-compaction-mode: revision, auto-compaction-retention: "100", quota-backend-bytes: 8589934592}
# Mayastor's chart creates this class only together with its own etcd. In a new installation, name another one.
persistence: {size: 2Gi, storageClass: mayastor-etcd-localpv}
spreading: required
podLabels: {app: etcd, openebs.io/logging: "true"}
# The owner of the files on volumes of Bitnami's chart.
podSecurityContext: {runAsUser: 1001, runAsGroup: 1001, fsGroup: 1001}

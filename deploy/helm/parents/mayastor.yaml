# Values for the chart of Mayastor, so that it uses the release mayastor-etcd in its namespace (docs/operating/takeover.md).
# This deletes the storage class of the claims, unless you have run:
#   kubectl annotate storageclass mayastor-etcd-localpv helm.sh/resource-policy=keep
etcd:
  enabled: false
  externalUrl: mayastor-etcd:2379

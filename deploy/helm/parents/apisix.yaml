# Values for the chart of APISIX, so that it uses the release apisix-etcd in its namespace (docs/operating/takeover.md).
etcd: {enabled: false}
externalEtcd:
  host: ["http://apisix-etcd:2379"]
  # With a password, set the user, existingSecret and secretPasswordKey.
  user: ""

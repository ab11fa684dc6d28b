# Values for the chart of Milvus, so that it uses the release milvus-etcd in its namespace (docs/operating/takeover.md).
etcd: {enabled: false}
externalEtcd:
  enabled: true
  endpoints:
    - milvus-etcd-0.milvus-etcd-headless:2379
    - milvus-etcd-1.milvus-etcd-headless:2379
    - milvus-etcd-2.milvus-etcd-headless:2379

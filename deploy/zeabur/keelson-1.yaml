# yaml-language-server: $schema=https://schema.zeabur.app/template.json
# Keelson on Zeabur, 1 member. Settings are ETCD_* variables only: a start command may be ignored by the platform, and a
# setting that is in both places is refused. No service depends on another: members need each other to elect a leader,
# and their port for metrics answers before there is one, which the health check relies on.
apiVersion: zeabur.com/v1
kind: Template
metadata:
  name: Keelson (1 member)
spec:
  description: |
    etcd-compatible key-value store in Rust: same API, same tools, no defragmentation. One member: for development, and for data that can be made again.
  icon: https://raw.githubusercontent.com/cncf/artwork/master/projects/etcd/icon/color/etcd-icon-color.svg
  tags:
    - Database
    - Key-Value
    - etcd
  variables:
    - key: KEELSON_IMAGE
      type: STRING
      name: Image
      description: Image built from deploy/docker/Dockerfile and pushed to a registry that Zeabur reaches.
  resourceRequirement:
    minConfig:
      cpu: 1
      ram: 1
    recommendedConfig:
      cpu: 2
      ram: 2
  readme: |
    # Keelson

    One member: for development, and for data that can be made again. Speaks etcd 3.7's API, so etcdctl and every etcd client work unchanged.

    | port | id | for |
    |---|---|---|
    | 2379 | client | applications: gRPC, and JSON under /v3/. TCP, because an HTTP proxy in front breaks gRPC |
    | 2380 | peer | the other members, nobody else |
    | 2381 | metrics | Prometheus, and the health check at /health |

    Authentication is on from the first start. User `root` has the password shown under Instructions. Within the project:

        etcdctl --endpoints=http://etcd1:2379 --user=root:PASSWORD put mykey "myvalue"

    Data is in the volume `data` of each member. Add a member: `etcdctl member add`, then a service with
    `ETCD_INITIAL_CLUSTER_STATE=existing` and the cluster that command prints.
  services:
    - name: etcd1
      icon: https://raw.githubusercontent.com/cncf/artwork/master/projects/etcd/icon/color/etcd-icon-color.svg
      template: PREBUILT_V2
      spec:
        source:
          image: ${KEELSON_IMAGE}
        ports:
          - id: client
            port: 2379
            type: TCP
          - id: peer
            port: 2380
            type: TCP
          - id: metrics
            port: 2381
            type: HTTP
        healthCheck:
          type: HTTP
          port: metrics
          http:
            path: /health
        volumes:
          - id: data
            dir: /etcd-data
        configs:
          - path: /etc/keelson/archive.key
            template: ${KEELSON_ARCHIVE_KEY}
            envsubst: true
        instructions:
          - type: TEXT
            title: Endpoints within the project
            content: http://etcd1:2379
          - type: PASSWORD
            title: Password of user root
            content: ${KEELSON_ROOT_PASSWORD}
          - type: TEXT
            title: Try it
            content: >-
              etcdctl --endpoints=http://etcd1:2379 --user=root:${KEELSON_ROOT_PASSWORD} endpoint status --write-out=table
          - type: TEXT
            title: From outside
            content: ${PORT_FORWARDED_HOSTNAME}:${CLIENT_PORT_FORWARDED_PORT}
        env:
          ETCD_NAME:
            default: etcd1
            readonly: true
          ETCD_DATA_DIR:
            default: /etcd-data
            readonly: true
          ETCD_LISTEN_CLIENT_URLS:
            default: http://0.0.0.0:2379
            readonly: true
          ETCD_ADVERTISE_CLIENT_URLS:
            default: http://etcd1:2379
            readonly: true
          ETCD_LISTEN_PEER_URLS:
            default: http://0.0.0.0:2380
            readonly: true
          ETCD_INITIAL_ADVERTISE_PEER_URLS:
            default: http://etcd1:2380
            readonly: true
          ETCD_LISTEN_METRICS_URLS:
            default: http://0.0.0.0:2381
            readonly: true
          ETCD_INITIAL_CLUSTER:
            default: etcd1=http://etcd1:2380
          ETCD_INITIAL_CLUSTER_STATE:
            default: new
          ETCD_INITIAL_CLUSTER_TOKEN:
            default: keelson-zeabur
          ETCD_AUTO_COMPACTION_MODE:
            default: periodic
          ETCD_AUTO_COMPACTION_RETENTION:
            default: 1h
          ETCD_ARCHIVE_KEY_FILE:
            default: /etc/keelson/archive.key
            readonly: true
          KEELSON_ROOT_PASSWORD:
            default: ${PASSWORD}
            expose: true
            readonly: true
          KEELSON_ENDPOINTS:
            default: http://etcd1:2379
            expose: true
            readonly: true
          ETCD_ROOT_PASSWORD:
            default: ${KEELSON_ROOT_PASSWORD}
            readonly: true
localization:
  zh-TW:
    description: |
      以 Rust 撰寫、與 etcd 完全相容的鍵值儲存：相同的 API 與工具，永遠不需要重組（defrag）。單一節點：適合開發，或資料可以重建的情況。
    variables:
      - key: KEELSON_IMAGE
        type: STRING
        name: 映像檔
        description: 由 deploy/docker/Dockerfile 建置並推送到 Zeabur 可存取的登錄庫的映像檔。
    readme: |
      # Keelson

      單一節點：適合開發，或資料可以重建的情況。 使用 etcd 3.7 的 API，etcdctl 與所有 etcd 用戶端皆可直接使用。

      | 連接埠 | id | 用途 |
      |---|---|---|
      | 2379 | client | 應用程式：gRPC，以及 /v3/ 底下的 JSON。類型為 TCP，因為 HTTP 代理會破壞 gRPC |
      | 2380 | peer | 僅供其他節點使用 |
      | 2381 | metrics | Prometheus，以及健康檢查 /health |

      第一次啟動就會開啟驗證。使用者 `root` 的密碼顯示在「使用說明」中。在專案內：

          etcdctl --endpoints=http://etcd1:2379 --user=root:密碼 put mykey "myvalue"

      資料存放在各節點的 `data` 磁碟區。要新增節點：先執行 `etcdctl member add`，再建立一個服務，
      設定 `ETCD_INITIAL_CLUSTER_STATE=existing` 以及該指令印出的叢集成員。

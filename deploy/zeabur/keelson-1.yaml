# yaml-language-server: $schema=https://schema.zeabur.app/template.json
# Keelson on Zeabur, 1 member. A release replaces the image by the published one.
#
# * The health check is /livez, so that it still passes without a quorum after members have been added.
# * The peer port is not declared, because it gives all data without a password.
# * The password ends with a line break, which the server removes. So a new member refuses an empty password,
#   whereas an empty variable would leave authentication off.
apiVersion: zeabur.com/v1
kind: Template
metadata:
  name: Keelson (1 member)
spec:
  description: |
    An etcd-compatible key-value store in Rust. One member: for development, and for data that can be made again.
  icon: https://raw.githubusercontent.com/cncf/artwork/master/projects/etcd/icon/color/etcd-icon-color.svg
  tags:
    - Database
    - Key-Value
    - etcd
  variables:
    - key: ROOT_PASSWORD
      type: PASSWORD
      name: Password of user root
      description: It is set at the first start. To change it later, run `etcdctl user passwd root`.
  resourceRequirement:
    minConfig:
      cpu: 1
      ram: 1
    recommendedConfig:
      cpu: 2
      ram: 2
  readme: |
    # Keelson

    One member: for development, and for data that can be made again. It has etcd 3.7's API, so etcd's clients work unchanged.

    | port | id | for |
    |---|---|---|
    | 2379 | client | applications: gRPC, and JSON under /v3/. It is TCP, because an HTTP proxy breaks gRPC |
    | 2380 | peer | other members only |
    | 2381 | metrics | Prometheus, and the health check at /livez |

    Authentication is on from the first start. Within the project:

        etcdctl --endpoints=http://etcd1.zeabur.internal:2379 --user=root put mykey "myvalue"

    For clients outside the project, turn on port forwarding. It publishes port 2379 without encryption.

    Data is in the volume `data` of each member. To add a member, run `etcdctl member add`, and create a
    service with the variables that it prints, such as `ETCD_INITIAL_CLUSTER_STATE=existing`.
    Before that, **turn port forwarding off**, and declare the port `peer` (2380, TCP) of etcd1. That port
    gives all data without a password.
  services:
    - name: etcd1
      icon: https://raw.githubusercontent.com/cncf/artwork/master/projects/etcd/icon/color/etcd-icon-color.svg
      template: PREBUILT_V2
      spec:
        source:
          image: keelson:0.7.0
        ports:
          - id: client
            port: 2379
            type: TCP
          - id: metrics
            port: 2381
            type: HTTP
        portForwarding:
          enabled: false
        healthCheck:
          type: HTTP
          port: metrics
          http:
            path: /livez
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
            content: ${KEELSON_ENDPOINTS}
          - type: PASSWORD
            title: First password of user root
            content: ${KEELSON_ROOT_PASSWORD}
          - type: TEXT
            title: Try it
            content: etcdctl --endpoints=${KEELSON_ENDPOINTS} --user=root endpoint status --write-out=table
        env:
          ETCD_NAME:
            default: etcd1
            readonly: true
          ETCD_DATA_DIR:
            default: /etcd-data
          ETCD_LISTEN_CLIENT_URLS:
            default: http://0.0.0.0:2379
            readonly: true
          ETCD_ADVERTISE_CLIENT_URLS:
            default: http://etcd1.zeabur.internal:2379
            readonly: true
          ETCD_LISTEN_PEER_URLS:
            default: http://0.0.0.0:2380
            readonly: true
          ETCD_INITIAL_ADVERTISE_PEER_URLS:
            default: http://etcd1.zeabur.internal:2380
            readonly: true
          ETCD_LISTEN_METRICS_URLS:
            default: http://0.0.0.0:2381
            readonly: true
          ETCD_INITIAL_CLUSTER:
            default: etcd1=http://etcd1.zeabur.internal:2380
          ETCD_INITIAL_CLUSTER_STATE:
            default: new
          ETCD_INITIAL_CLUSTER_TOKEN:
            default: keelson-zeabur
          ETCD_AUTO_COMPACTION_MODE:
            default: periodic
          ETCD_AUTO_COMPACTION_RETENTION:
            default: 1h
          ETCD_ROOT_PASSWORD:
            default: "${ROOT_PASSWORD}\n"
            readonly: true
          ETCD_ARCHIVE_KEY_FILE:
            default: /etc/keelson/archive.key
            readonly: true
          KEELSON_ARCHIVE_KEY:
            default: ""
          KEELSON_ROOT_PASSWORD:
            default: ${ROOT_PASSWORD}
            expose: true
            readonly: true
          KEELSON_ENDPOINTS:
            default: http://etcd1.zeabur.internal:2379
            expose: true
            readonly: true
localization:
  zh-TW:
    description: |
      以 Rust 撰寫、與 etcd 相容的鍵值儲存。單一成員：適合開發，或資料可以重建的情況。
    variables:
      - key: ROOT_PASSWORD
        type: PASSWORD
        name: 使用者 root 的密碼
        description: 第一次啟動時設定。之後要變更，請執行 `etcdctl user passwd root`。
    readme: |
      # Keelson

      單一成員：適合開發，或資料可以重建的情況。使用 etcd 3.7 的 API，etcd 的用戶端皆可直接使用。

      | 連接埠 | id | 用途 |
      |---|---|---|
      | 2379 | client | 應用程式：gRPC，以及 /v3/ 底下的 JSON。類型為 TCP，因為 HTTP 代理會破壞 gRPC |
      | 2380 | peer | 僅供其他成員使用 |
      | 2381 | metrics | Prometheus，以及健康檢查 /livez |

      第一次啟動就會開啟驗證。在專案內：

          etcdctl --endpoints=http://etcd1.zeabur.internal:2379 --user=root put mykey "myvalue"

      專案外的用戶端請開啟連接埠轉送。它會公開連接埠 2379，但沒有加密。

      資料存放在各成員的 `data` 磁碟區。要新增成員，請執行 `etcdctl member add`，再以它印出的變數
      （例如 `ETCD_INITIAL_CLUSTER_STATE=existing`）建立一個服務。
      在此之前，請先**關閉連接埠轉送**，再為 etcd1 宣告連接埠 `peer`（2380，TCP）。
      這個連接埠不需密碼就能讀取全部資料。

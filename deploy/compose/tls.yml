# Gives the members of docker-compose.yml TLS from one secret (docs/operating/tls.md).
#
#   mkdir -p -m 700 ~/keelson && etcdutl tls keygen ~/keelson/tls.secret && chmod 444 ~/keelson/tls.secret
#   export KEELSON_TLS_SECRET_FILE=~/keelson/tls.secret
#   docker compose -f deploy/compose/docker-compose.yml -f deploy/compose/tls.yml up -d
#   docker exec etcd1 etcdutl tls ca >ca.crt
#   etcdctl --endpoints=https://127.0.0.1:2379 --cacert=ca.crt endpoint health
#
# A cluster stores its peer URLs. If yours already runs without TLS, first change them as that page describes.
# The members have no capability to read another user's file, so the directory protects the secret, not its mode.
x-settings: &settings
  ETCD_TLS_SECRET_FILE: /run/secrets/tls-secret
  # Further names and addresses by which clients reach the members. It is passed on if it is set.
  ETCD_TLS_EXTRA_NAMES:
  # The client port takes both schemes. Before you publish it beyond the loopback, remove the first URL, and advertise https.
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379,https://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: https://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: etcd1=https://etcd1:2380,etcd2=https://etcd2:2380,etcd3=https://etcd3:2380

services:
  etcd1:
    secrets: [tls-secret]
    environment:
      <<: *settings
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://etcd1:2380
  etcd2:
    secrets: [tls-secret]
    environment:
      <<: *settings
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://etcd2:2380
  etcd3:
    secrets: [tls-secret]
    environment:
      <<: *settings
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://etcd3:2380

secrets:
  tls-secret:
    file: ${KEELSON_TLS_SECRET_FILE:?set it to a file from etcdutl tls keygen}

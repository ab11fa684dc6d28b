# Gives the members of docker-compose.yml TLS from one secret (docs/operating/tls.md).
#
#   mkdir -p -m 700 ~/keelson && etcdutl tls keygen ~/keelson/tls.secret && chmod 444 ~/keelson/tls.secret
#   export KEELSON_TLS_SECRET_FILE=~/keelson/tls.secret
#   docker compose -f deploy/compose/docker-compose.yml -f deploy/compose/tls.yml up -d
#   docker exec etcd1 etcdutl tls ca >ca.crt
#   etcdctl --endpoints=https://127.0.0.1:2379 --cacert=ca.crt endpoint health
#
# If your cluster already runs without TLS, those commands would stop it, because it has stored its http peer URLs. Instead:
#   1. Add http://0.0.0.0:2380 to ETCD_LISTEN_PEER_URLS below, and run `up -d etcdN` for one member at a time.
#   2. For each member, run `etcdctl member update ID --peer-urls=https://etcdN:2380`.
#   3. Remove the added URL, and run `up -d etcdN` for one member at a time again.
# Before each `up -d etcdN`, run `etcdctl member ok-to-stop --wait=2m etcdN`.
#
# The members have no capability to read another user's file, so the directory protects the secret, not its mode.
x-settings: &settings
  ETCD_TLS_SECRET_FILE: /run/secrets/tls-secret
  # Further names and addresses by which clients reach the members. It is passed on if it is set.
  ETCD_TLS_EXTRA_NAMES:
  # The client port takes both schemes. Before you publish it beyond the loopback, remove the first URL, and advertise https.
  # In a container, etcdctl then needs --endpoints=https://127.0.0.1:2379, and takes the CA from the secret.
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379,https://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: https://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: etcd1=https://etcd1:2380,etcd2=https://etcd2:2380,etcd3=https://etcd3:2380
  # With this, a member that has lost its volume is also replaced in a cluster that began with http URLs.
  ETCD_JOIN_TIMEOUT: 1h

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

# Runs the members of docker-compose.yml as user 65532.
#
#   docker compose -f deploy/compose/docker-compose.yml -f deploy/compose/non-root.yml up -d
#
# A new volume takes its mode from the image's /var/lib/etcd, to which every user can write. Volumes that members have used as
# root have to be given to the user first, while the members are stopped:
#
#   chown -R 65532:65532 $(docker volume inspect -f '{{.Mountpoint}}' keelson_etcd1-data)
x-user: &user
  user: "65532:65532"
  environment:
    ETCD_DATA_DIR: /var/lib/etcd

services:
  etcd1:
    <<: *user
    volumes: ["etcd1-data:/var/lib/etcd"]
  etcd2:
    <<: *user
    volumes: ["etcd2-data:/var/lib/etcd"]
  etcd3:
    <<: *user
    volumes: ["etcd3-data:/var/lib/etcd"]

# shellcheck shell=bash
# The commands of docs/operating/docker.md, except those for Swarm. The part `compose` covers the image's build.
# shellcheck source=../common.sh
. "$(dirname "$0")/../common.sh"
page() { manual docker "$@"; }
has_mode() { prints "^$2\$" docker exec "$1" etcdctl get /app/mode "${@:3}"; } # a container, a value, options
container_ids() { docker inspect -f '{{.Id}}' etcd1 etcd2 etcd3 | sort; }
urls=(http://127.0.0.1:{2379,2389,2399})

# The page's loop ends without an error if a command fails, so this checks that it has recreated every member.
recreate_members() {
    local before
    before=$(container_ids)
    page "Rolling upgrade"
    equal "$(comm -12 <(echo "$before") <(container_ids))" ""
}

# The page edits a Compose file, so it gets a copy.
cd "$(mktemp -d "$STATE/part.XXXX")" || exit
mkdir deploy
cp -r "$REPOSITORY/deploy/compose" deploy/
tag_release_image

step "a single member is backed up and restored"
page "Run a single member"
eventually page "Run a single member" 2
docker exec etcd etcdctl snapshot save - >backup.db 2>/dev/null
prints OK docker exec etcd etcdctl put /app/mode wrong
refuses 'another process' docker run --rm --volumes-from etcd keelson etcdutl set-aside --data-dir=/var/lib/etcd
page "Restore a single container or a Swarm stack"
eventually has_mode etcd live
has_mode etcd wrong --from="$(grep '^/var/lib/etcd/' "$printed")"
docker rm -f etcd >/dev/null

step "set-aside changes nothing if a part of the directory cannot be moved"
volume=$(docker volume inspect -f '{{.Mountpoint}}' etcd-data)
touch "$volume/member_id"
entries=$(ls "$volume")
refuses busy docker run --rm -v etcd-data:/data -v "$volume/member:/data/member" keelson etcdutl set-aside --data-dir=/data
equal "$(ls "$volume")" "$entries"
docker volume rm etcd-data >/dev/null

step "a renamed member names its old directory"
run_member() { docker run -d --name etcd -v "$PWD/renamed:/var/lib/etcd" keelson etcd "$@" >/dev/null; }
run_member
eventually page "Run a single member" 2
docker rm -f etcd >/dev/null
run_member --name=new
eventually prints 'set ETCD_DATA_DIR=/var/lib/etcd/default.etcd' docker logs etcd
docker rm -f etcd >/dev/null
run_member --name=new --data-dir=/var/lib/etcd/default.etcd
eventually has_mode etcd live
docker rm -f etcd >/dev/null

step "the users of etcd's image can be given by name"
for user in root root:root nonroot:nonroot nobody; do
    prints 'etcd Version' docker run --rm --user $user keelson etcd --version
done

step "Bitnami's settings are recognized"
check_config() { docker run --rm -e ALLOW_NONE_AUTHENTICATION=yes "$@" keelson etcd check-config; }
prints 'listens only on localhost' check_config
for mount_point in /bitnami /bitnami/etcd /bitnami/etcd/data; do
    refuses 'ETCD_DATA_DIR=/bitnami/etcd/data.*ETCD_LISTEN_CLIENT_URLS' check_config -v $mount_point
done
# A member that already has data in the default directory must keep starting.
prints default.etcd check_config -v /bitnami/etcd -v "$PWD/renamed:/var/lib/etcd"
# So must a new member whose default directory is on a volume, unless it would ignore data.
prints default.etcd check_config -v /bitnami/etcd -v /var/lib/etcd
prints default.etcd check_config -v /bitnami/etcd --workdir /bitnami/etcd
refuses 'Set ETCD_DATA_DIR' check_config -v "$PWD/renamed/default.etcd:/bitnami/etcd/data" -v /var/lib/etcd
prints "outside Bitnami's volume.*ETCD_DATA_DIR=/bitnami/etcd/data" check_config -v /bitnami/etcd -e ETCD_DATA_DIR=/data
prints 'change the data directory to /bitnami/etcd/data' \
    check_config -e ETCD_DATA_DIR=/data -v "$PWD/renamed/default.etcd:/bitnami/etcd/data"
config_file=/opt/bitnami/etcd/conf/etcd.yaml
echo 'data-dir: /from-file' >etcd.yaml
refuses "ETCD_CONFIG_FILE=$config_file" check_config -v "$PWD/etcd.yaml:$config_file"
prints 'ignoring the configuration file' check_config -v "$PWD/etcd.yaml:$config_file" -e ETCD_DATA_DIR=/data
prints /from-file check_config -v "$PWD/etcd.yaml:$config_file" -e ETCD_CONFIG_FILE=$config_file

step "a data directory outside all volumes is reported"
prints 'the data directory is not on a volume' check_config -v /etcd_data

step "volumes for etcd's older images, which run in /, are recognized"
refuses 'Set ETCD_DATA_DIR=/default.etcd' check_config -v /default.etcd
prints default.etcd check_config -v /default.etcd -e ETCD_DATA_DIR=/default.etcd
prints default.etcd check_config -v /default.etcd --workdir /
prints default.etcd check_config -v /default.etcd -v /var/lib/etcd
prints 'change the data directory to /data' check_config -e ETCD_DATA_DIR=data -v "$PWD/renamed/default.etcd:/data"

step "Keelson replaces etcd on a volume with Bitnami's layout and owner, and etcd returns"
build_go_image
export COMPOSE_PROJECT_NAME=bitnami
python3 -B "$HERE/manual.py" print "$REPOSITORY/docs/operating/docker.md" "Replace Bitnami's image" >compose.yaml
echo 'services: {etcd: {image: "go-etcd:1", user: "1001", healthcheck: {disable: true}}}' >go.yaml
with_etcd() { docker compose --progress quiet -f compose.yaml -f go.yaml "$@"; }
with_etcd create
chown 1001 "$(docker volume inspect -f '{{.Mountpoint}}' bitnami_etcd-data)"
with_etcd up -d
eventually docker compose exec etcd etcdctl put /app/mode live
with_etcd down
refuses 'Set ETCD_DATA_DIR=/bitnami/etcd/data' docker run --rm -v bitnami_etcd-data:/bitnami/etcd keelson
page "Replace etcd's image"
prints OK docker compose exec etcd etcdctl put /app/mode new
for version in 3.6 3.5; do eventually docker compose exec etcd etcdctl downgrade enable $version; done
page "Go back to etcd"
with_etcd up -d
eventually has_mode bitnami-etcd-1 new
with_etcd down --volumes
unset COMPOSE_PROJECT_NAME

step "the Compose cluster is backed up and restored"
page "Run a cluster with Docker Compose"
page "Take a backup"
prints OK docker exec etcd1 etcdctl put /app/mode wrong
page "Restore a Compose cluster" 1
page "Restore a Compose cluster" 2
old_data=$(grep -m1 '^/etcd-data/' "$printed")
page "Restore a Compose cluster" 3
page "Restore a Compose cluster" 4
has_mode etcd1 wrong --from="$old_data"

step "TLS is enabled under writes"
start_writer "${urls[@]}"
page "Enable TLS"
sed -i.original -e 's|ETCD_LISTEN_PEER_URLS: |&http://0.0.0.0:2380,|' -e '/ETCD_ADVERTISE_CLIENT_URLS/s|https|http|' deploy/compose/tls.yml
recreate_members
for name in etcd1 etcd2 etcd3; do
    ID=$(docker exec etcd1 etcdctl member list | grep $name | cut -d, -f1) NAME=$name page "Enable TLS on a running cluster"
done
mv deploy/compose/tls.yml{.original,}
recreate_members
page "Enable TLS" 2

step "the archive and another image are rolled out under writes"
# A directory that the members share stands for the bucket.
mkdir archive
echo "services: {etcd1: &shared {volumes: ['$PWD/archive:/archive']}, etcd2: *shared, etcd3: *shared}" >bucket.yml
export COMPOSE_FILE=$COMPOSE_FILE:bucket.yml ETCD_ARCHIVE_URL=file:///archive KEELSON_IMAGE=keelson:latest
page "Enable continuous backup"
recreate_members
eventually page "Enable continuous backup" 2
stop_writer
eventually prints 'Lag: +0 revisions' docker exec etcd1 etcdctl archive status

step "the same volumes are restored again, from the archive"
sleep 1 # The restore point is a whole second, and has to follow the writer's last write.
TIME=$(date -u +%FT%TZ)
export TIME
sleep 2
prints OK docker exec etcd1 etcdctl put /app/mode wrong
eventually prints 'Lag: +0 revisions' docker exec etcd1 etcdctl archive status
page "Point-in-time recovery of a Compose cluster" 1
page "Point-in-time recovery of a Compose cluster" 2
restore_others=$(grep -o 'etcdutl archive restore .*' "$printed" | tail -n 1)
for name in etcd2 etcd3; do eval "prints 'Created /etcd-data' docker compose run --rm $name $restore_others"; done
docker compose --progress quiet up -d --wait etcd1 etcd2 etcd3
eventually has_mode etcd1 live

step "another user takes over the volumes"
chown -R 65532 archive
page "Run as a non-root user"
page "Run as a non-root user" 2
check_writes "${urls[@]}"
docker compose --progress quiet down --volumes

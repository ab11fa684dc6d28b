# shellcheck shell=bash
# The commands of docs/operating/kubernetes.md, with an S3 server for the archive. Helm installs with the TLS secret, and
# the rendered chart with certificates from files.
# shellcheck source=../common.sh
. "$(dirname "$0")/../common.sh"
page() { manual kubernetes "$@"; }
block() { python3 -B "$HERE/manual.py" print "$REPOSITORY/docs/operating/kubernetes.md" "$@"; }
admin() { kubectl exec deploy/etcd-admin -- etcdctl "$@"; }
use_password() { etcdctl_options=(--user="root:$1") writer_options=(--password="$1" --ca="$PWD/ca.crt"); }
write() { start_writer "https://etcd.$namespace.svc.cluster.local:2379"; }

set_value() { # a line for values.yaml, which replaces that of the same key
    sed -i "/^${1%%:*}:/d" values.yaml
    echo "$1" >>values.yaml
}
use_archive() { sed -i "s|s3://backups/[^\"]*|s3://backups/$namespace-$1|" values.yaml; }
presents_new_certificate() {
    equal "$(openssl s_client -connect "etcd-$1.etcd-headless.$namespace.svc.cluster.local:$2" </dev/null 2>/dev/null | openssl x509)" \
        "$(kubectl get secret "etcd-$3" -o 'jsonpath={.data.tls\.crt}' | base64 -d)"
}

step "an S3 server"
if mkdir s3 2>/dev/null; then
    echo '{"identities": [{"name": "a", "credentials": [{"accessKey": "id", "secretKey": "secret"}],
      "actions": ["Read", "Write", "List"]}]}' >s3/users.json
    background weed weed server -ip=192.0.2.11 -master.peers=none -master.volumeSizeLimitMB=64 -volume.max=100 -dir=s3 \
        -s3 -s3.config=s3/users.json
    eventually curl -fsS -X POST http://192.0.2.11:8888/buckets/backups/
fi
enter_directory
block Install 1 | sed 's/YOUR_KEY_ID/id/; s/YOUR_SECRET_KEY/secret/' >s3.env
echo AWS_ENDPOINT_URL=http://192.0.2.11:8333 >>s3.env

step "install"
enter_namespace "$PART"
block Install 2 | sed "s|/prod|/$namespace|; /^config:/d" >values.yaml
block "Create users during the installation" 2 >>values.yaml
page "Create users during the installation" 1
page Install 3
if is_rendered; then
    set_value "$(block "Use your own certificates")"
    page "Use your own certificates" 2
    page "Use your own certificates" 3
    cp client-ca.crt ca.crt
    page "Argo CD and helm template"
    set_value "existingCluster: true"
    upgrade -f values.yaml
else
    page Install 4
fi
page "Connect clients"
use_password PASSWORD
write
check_cluster 3
refuses 'user name is empty' kubectl exec etcd-0 -- etcdctl get key
pods=$(pod_ids etcd-{0,1,2})

step "applications have users and quotas"
page "Give an application a user and a quota" 1
page "Give an application a user and a quota" 2
prints OK kubectl exec etcd-0 -- etcdctl --user=patroni:PATRONI_PASSWORD put /service/leader a
eventually prints '/service/.*quota' admin du /

if is_rendered; then
    step "renew the certificates"
    page "Use your own certificates" 3
    for pod in 0 1 2; do
        eventually presents_new_certificate $pod 2379 client
        eventually presents_new_certificate $pod 2380 peer
    done
fi

step "scale"
set_value "replicaCount: 5"
page "Scale up"
check_cluster 5
set_value "replicaCount: 3"
upgrade -f values.yaml
wait_for_deletion etcd-{3,4}
kubectl delete pvc data-etcd-{3,4} >/dev/null
stop_writer

step "pause the admin pod"
upgrade -f values.yaml --set patches.admin.spec.replicas=0
wait_for_deletion -l keelson/role=admin
values=()
upgrade -f values.yaml

step "change root's password"
page "Change root's password"
use_password NEW_PASSWORD
write

step "grow the volumes"
set_value "persistence: {size: 16Gi}"
is_rendered || refuses 'cascade=orphan' upgrade -f values.yaml
page "Grow the volumes"
equal "$(kubectl get statefulset,pvc -o 'jsonpath={..resources.requests.storage}')" "16Gi 16Gi 16Gi 16Gi"
equal "$(pod_ids etcd-{0,1,2})" "$pods"

# This comes after the growth, which would restart the pods again: a new StatefulSet lacks the mark of `rollout restart`.
if ! is_rendered; then
    step "the members reload a second TLS secret"
    openssl rand -hex 32 >>tls.secret
    page "Rotate the TLS secret"
    have_same_secrets() { [[ $(admin doctor -w json) == *'the members have the same list'* ]]; }
    eventually have_same_secrets
    equal "$(pod_ids etcd-{0,1,2})" "$pods"

    step "a rollout breaks the archive's credentials"
    kubectl patch secret etcd-archive -p "stringData: {AWS_ACCESS_KEY_ID: \"'id'\"}" >/dev/null
    page "Rolling upgrade"
    kubectl rollout restart statefulset/etcd
    kubectl rollout status statefulset/etcd
    check_cluster 3

    step "helm test fails until the archive's credentials are corrected"
    refuses 'etcd-test-archive.* (failed|not ready)' helm test etcd
    page "Rotate the archive's credentials"
    check_cluster 3
    eventually helm test etcd --logs
fi

step "replace a lost volume"
old_id=$(member_id etcd-2)
page "Replace a lost volume"
eventually has_other_id etcd-2 "$old_id"
check_cluster 3
old_id=$(member_id etcd-1)
kubectl delete pvc data-etcd-1 --wait=false >/dev/null
kubectl delete pod etcd-1 >/dev/null
eventually prints 'waits for an operator' kubectl logs etcd-1
eval "$(block "Replace a lost volume" 2 | sed s/etcd-2/etcd-1/)" >/dev/null
has_other_id etcd-1 "$old_id"
stop_writer
check_cluster 3

step "save a backup"
page "Save a backup"

step "recover from a lost majority"
kubectl delete pvc data-etcd-{0,2} --wait=false >/dev/null
kubectl delete pod etcd-{0,2} >/dev/null
eventually prints 'the-majority-is-lost' kubectl logs etcd-0
page "Disaster recovery after quorum loss" 1
page "Disaster recovery after quorum loss" 2
page "Disaster recovery after quorum loss" 3
use_archive recovered
page "Disaster recovery after quorum loss" 4
check_cluster 3

step "restore a backup"
admin put /app/mode wrong >/dev/null
page "Stop the members"
page "Restore a backup"
page "Check the data and start the members" 1
use_archive restored
page "Check the data and start the members" 2
write
check_cluster 3
stop_writer
eventually prints 'Lag: +0 revisions' admin archive status

step "the archive is read before anything is deleted"
ARCHIVE_URL=s3://backups/$namespace-restored page "Point-in-time recovery from the archive" 1

step "all is lost"
if is_rendered; then kubectl delete statefulset/etcd deploy/etcd-admin; else helm uninstall etcd; fi >/dev/null
kubectl delete pvc --all >/dev/null

if ! is_rendered; then
    step "an installation without volumes names existingCluster"
    prints 'remove existingCluster' helm install etcd "$CHART" -f values.yaml --dry-run=server

    step "a restore from a wrong URL starts no member"
    helm install etcd "$CHART" -f values.yaml --set restore.enabled=true,existingCluster=false \
        --set archive.url=s3://backups/wrong >/dev/null
    eventually prints 'there is no archive at this URL' kubectl logs etcd-0 -c check-archive
    helm uninstall etcd >/dev/null
    kubectl delete pvc --all >/dev/null
fi

step "restore from the archive"
page "Point-in-time recovery from the archive" 2
check_cluster 3
is_rendered || refuses 'To restore again' helm upgrade etcd "$CHART" --reuse-values --set restore.revision=2
write
upgrade -f values.yaml
stop_writer
check_cluster 3
eventually prints 'Lag: +0 revisions' admin archive status
ARCHIVE_URL=s3://backups/$namespace-restored page "Point-in-time recovery from the archive" 3
leave_namespace

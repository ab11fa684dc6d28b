# shellcheck shell=bash
# The recipe of docs/operating/kubernetes.md, on volumes that members in Go wrote in the layout of Bitnami's chart.
# shellcheck source=../common.sh
. "$(dirname "$0")/../common.sh"
OLD_CHART=$HERE/bitnami
etcdctl_options=(--user=root:secret)
writer_options=(--password=secret)
has_version() { prints "\"etcdcluster\":\"$1" curl -fsS http://etcd.takeover.svc.cluster.local:2379/version; }
member_ids() { ctl member list | cut -d, -f1 | sort; }

step "three members in Go"
docker build -q -f "$REPOSITORY/deploy/docker/prebuilt.Dockerfile" -t go-etcd:1 go-image >/dev/null
load_images go-etcd
enter_namespace takeover
helm install etcd "$OLD_CHART" "${WAIT[@]}" --set jwtKey="$(openssl genrsa 2>/dev/null)" >/dev/null
eventually kubectl exec etcd-0 -- etcdctl user add root:secret
kubectl exec etcd-0 -- etcdctl auth enable >/dev/null 2>&1
start_writer http://etcd.takeover.svc.cluster.local:2379
ids=$(member_ids)
sed 's/\bNAME\b/etcd/; /^config:/a\  quota-backend-bytes: 4294967296' "$CHART/bitnami.yaml" >takeover.yaml
take_over() { helm upgrade etcd "$CHART" --reset-values -f takeover.yaml "${WAIT[@]}" "$@" >/dev/null; }

step "values that do not fit are refused"
when_deleted() { kubectl patch statefulset etcd -p "spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: $1}}" >/dev/null; }
when_deleted Delete
refuses 'would delete its claims' take_over
when_deleted Retain
refuses 'has to be a copy' take_over --set replicaCount=3,auth.existingSecret=etcd
for secret in etcd etcd-jwt-token; do
    kubectl patch secret $secret --dry-run=client -o yaml --type=json \
        -p "[{op: replace, path: /metadata, value: {name: $secret-copy}}]" | kubectl create -f - >/dev/null
done
refuses replicaCount=3 take_over
refuses 'existingCluster=true' take_over --set replicaCount=3,existingCluster=false
refuses 'would change ETCD_ROOT_PASSWORD_FILE\.' take_over --set replicaCount=3,auth.existingSecret=
refuses 'addresses like http://etcd-0.etcd-headless.takeover' take_over --set replicaCount=3,clusterDomain=other.local
refuses 'Keep persistence.size=8Gi' take_over --set replicaCount=3,persistence.size=7Gi
refuses 'would change ETCD_QUOTA_BACKEND_BYTES\.' take_over --set replicaCount=3,config.quota-backend-bytes=1
refuses 'would change ETCD_LISTEN_CLIENT_URLS\.' take_over --set replicaCount=3,tls.client.enabled=true,tls.client.existingSecret=tls

step "the takeover, under writes"
take_over --set replicaCount=3
check_cluster 3
equal "$(member_ids)" "$ids"
eventually has_version 3.7

step "a lost volume"
lose_volume etcd-1
stop_writer
check_cluster 3

step "the way back"
for version in 3.6 3.5; do
    eventually ctl downgrade enable $version
    eventually has_version $version
done
take_over --wait-for-jobs --set replicaCount=3,returnToEtcd=3.5
rollback 1
check_cluster 3
equal "$(kubectl get pod etcd-0 -o 'jsonpath={.spec.containers[0].image}')" go-etcd:1

step "pods that remove their member when they stop are refused"
kubectl patch statefulset etcd -p '{"spec": {"template": {"spec": {"containers": [
    {"name": "etcd", "lifecycle": {"preStop": {"exec": {"command": ["etcd", "--version"]}}}}]}}}}' >/dev/null
eventually prints preStop kubectl get pod etcd-2 -o yaml
refuses removeMemberOnContainerTermination take_over

step "the takeover with a stop, as for the dependency of another chart"
helm uninstall etcd --wait >/dev/null
kubectl wait --for=delete pod/etcd-{0,1,2} --timeout=${TIMEOUT_SECS}s >/dev/null
install -f takeover.yaml --set replicaCount=3,auth.enabledByHand=true
check_cluster 3
leave_namespace

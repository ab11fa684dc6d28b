# shellcheck shell=bash
# The plain manifest, on the volumes of the one that 0.3.0 had.
# shellcheck source=../common.sh
. "$(dirname "$0")/../common.sh"
RELEASE_0_3_0=e0dc78a6
enter_namespace manifest

step "the manifest of 0.3.0"
git -C "$REPOSITORY" show $RELEASE_0_3_0:deploy/kubernetes/statefulset.yaml | kubectl apply -f - >/dev/null
rolled_out
start_writer http://etcd.manifest.svc.cluster.local:2379

step "a rollout to today's"
kubectl apply -k "$REPOSITORY/deploy/kubernetes" >/dev/null
equal "$(kubectl get statefulset etcd -o 'jsonpath={.spec.updateStrategy}')" '{"type":"RollingUpdate"}'
check_cluster 3
stop_writer

step "a rollout between two of today's"
start_writer http://etcd.manifest.svc.cluster.local:2379
kubectl rollout restart statefulset/etcd >/dev/null
check_cluster 3
stop_writer

step "the tools have room for temporary files"
prints 'Snapshot saved' ctl snapshot save /tmp/backup.db
prints ^writer/ ctl get writer/ --prefix --limit=1 --from /tmp/backup.db

step "a client in another namespace reaches each member"
kubectl -n default run client --image=keelson:latest --image-pull-policy=Never --restart=OnFailure -- \
    etcdctl --endpoints=etcd.manifest:2379 endpoint health --cluster >/dev/null
kubectl -n default wait pod/client --for='jsonpath={.status.phase}=Succeeded' --timeout=${TIMEOUT_SECS}s >/dev/null
equal "$(kubectl -n default logs client | grep -c 'is healthy')" 3
kubectl -n default delete pod client >/dev/null

step "a lost volume"
lose_volume etcd-1
check_cluster 3
leave_namespace

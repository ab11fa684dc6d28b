# shellcheck shell=bash
# The chart with three and five members, under writes.
# shellcheck source=../common.sh
. "$(dirname "$0")/../common.sh"
THREE_CLAIMS="data-etcd-0 data-etcd-1 data-etcd-2"
enter_namespace scaling

step "install"
install
equal "$(initial_state)" existing
start_writer http://etcd.scaling.svc.cluster.local:2379
check_cluster 3

step "down to one, and a rollback to the founders while that one hangs"
refuses 'Keep persistence.size=8Gi' upgrade --set replicaCount=1,persistence.size=7Gi
refuses 'two upgrades' upgrade --set replicaCount=1,config.election-timeout=1
upgrade --set replicaCount=1
signal etcd-0 SIGSTOP
rollback 1 &
rolling_back=$!
for pod in etcd-{1,2}; do eventually prints 'waits for another member to respond' kubectl logs "$pod"; done
signal etcd-0 SIGCONT
wait $rolling_back
check_cluster 3

step "a setting that the server refuses stays in the first pod of the rollout"
helm upgrade etcd "$CHART" --reuse-values --set config.election-timeout=1 >/dev/null
eventually prints 'should be at least as 5 times' kubectl logs etcd-2
refuses 'rollout is not finished' upgrade --set replicaCount=1
kubectl delete pod etcd-0 >/dev/null
eventually ctl endpoint health

step "a changed setting restarts the pods"
upgrade --set config.election-timeout=1000,config.quota-backend-bytes=3000000000
check_cluster 3
prints '^etcd_server_quota_backend_bytes 3(e\+09|0{9})$' curl -fsS http://etcd-0.etcd-headless.scaling.svc.cluster.local:2381/metrics
pods=$(pod_ids etcd-{0,1,2})

step "up to five"
upgrade --set replicaCount=5
has_voters 5
equal "$(restarts etcd-{3,4})" "0 0"
check_cluster 5

step "down to three, with the leader among those that go"
ctl --endpoints=etcd-{0,1,2,3,4}.etcd-headless:2379 move-leader "$(member_id etcd-4)" >/dev/null
upgrade --set replicaCount=3
has_voters 3
equal "$(claims)" "$THREE_CLAIMS"
check_cluster 3

step "a rollback to five"
rollback 0
equal "$(restarts etcd-{3,4})" "0 0"
check_cluster 5
equal "$(pod_ids etcd-{0,1,2})" "$pods"

step "a member that was added loses its volume"
lose_volume etcd-3
check_cluster 5

step "a rollback to three, which also changes a setting"
rollback 1
has_voters 3
equal "$(claims)" "$THREE_CLAIMS"
check_cluster 3

step "a founder loses its volume"
lose_volume etcd-0
check_cluster 3
stop_writer
check_cluster 3

step "all pods stop and start with kubectl"
kubectl scale statefulset etcd --replicas=0 >/dev/null
kubectl wait --for=delete pod/etcd-{0,1,2} --timeout=${TIMEOUT_SECS}s >/dev/null
kubectl scale statefulset etcd --replicas=3 >/dev/null
check_cluster 3

step "values that would harm the cluster are refused"
refuses 'Keep tls.peer.enabled' upgrade --set tls.peer.enabled=true,tls.peer.existingSecret=peer
refuses 'only in a new cluster' upgrade --set auth.existingSecret=root
refuses 'new release without claims' upgrade --set restore.enabled=true,archive.url=s3://a/b,archive.keySecret=key
helm uninstall etcd --wait >/dev/null
refuses 'Claims are left' install --set replicaCount=1
kubectl wait --for=delete pod/etcd-{0,1,2} --timeout=${TIMEOUT_SECS}s >/dev/null
refuses 'and claims exist' install --set auth.existingSecret=root

step "a new release of five on the claims of three"
install --set replicaCount=5
check_cluster 5
leave_namespace

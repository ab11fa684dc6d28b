# shellcheck shell=bash
# The chart with one member and with three. Between these, a wrong order loses the quorum or founds a second cluster.
# shellcheck source=../common.sh
. "$(dirname "$0")/../common.sh"
enter_namespace single

step "an installation that fails is corrected"
refuses post-install helm install etcd "$CHART" --timeout=10s --set replicaCount=1,image.tag=missing,image.pullPolicy=Never
eventually kubectl get pod etcd-0
equal "$(initial_state)" new
refuses 'did not finish' upgrade --set replicaCount=3
upgrade --set image.tag=
equal "$(initial_state)" existing
start_writer http://etcd.single.svc.cluster.local:2379

step "up to three, with a wait that ends early"
signal etcd-0 SIGSTOP
refuses 'UPGRADE FAILED' upgrade --timeout=10s --set replicaCount=3
signal etcd-0 SIGCONT
equal "$(kubectl get statefulset etcd -o 'jsonpath={.spec.replicas}')" 3
rolled_out
refuses 'may be an old value' upgrade
upgrade --set replicaCount=3
equal "$(restarts etcd-{1,2})" "0 0"
check_cluster 3

step "the first member loses its volume"
lose_volume etcd-0 refuses 'which the quorum needs' upgrade --set config.log-level=debug
check_cluster 3

step "down to one"
upgrade --set replicaCount=1
equal "$(claims)" data-etcd-0
check_cluster 1

step "a rollback to three"
rollback 0
check_cluster 3

step "a rollback to one"
rollback 0
equal "$(claims)" data-etcd-0
check_cluster 1

step "down to one, while the job still adds members"
helm upgrade etcd "$CHART" --reuse-values --set replicaCount=3 >/dev/null
eventually prints etcd-1 ctl member list
upgrade --set replicaCount=1
equal "$(claims)" data-etcd-0
check_cluster 1

# There is one node, so new pods stay pending.
upgrade --set spreading=required
for way_back in "upgrade --set replicaCount=1" "rollback 0"; do
    step "growth is stuck, and its job ignores SIGTERM: $way_back"
    helm upgrade etcd "$CHART" --reuse-values --set replicaCount=3 >/dev/null
    eventually prints unstarted ctl member list
    growth=$(kubectl get pods -l job-name=etcd-scale -o name)
    signal "$growth" SIGSTOP
    kubectl delete events --all >/dev/null
    $way_back
    # The hook has waited for the job's pod, which was killed after its grace period.
    prints 'FailedScheduling +pod/etcd-scale-.*anti-affinity' kubectl get events
    refuses NotFound kubectl get "$growth"
    equal "$(claims)" data-etcd-0
    check_cluster 1
done
stop_writer

step "a revision that does not start is rolled back"
helm upgrade etcd "$CHART" --reuse-values --set config.election-timeout=1 >/dev/null
eventually prints CrashLoopBackOff kubectl get pod etcd-0
rollback 0
check_cluster 1

step "a new release of three joins the claim of one"
helm uninstall etcd --wait >/dev/null
kubectl wait --for=delete pod/etcd-0 --timeout=${TIMEOUT_SECS}s >/dev/null
install --set replicaCount=3
check_cluster 3
leave_namespace

# shellcheck shell=bash
# The chart, when nothing has withdrawn the permission to found a cluster.
# shellcheck source=../common.sh
. "$(dirname "$0")/../common.sh"
is_ready() { curl -fsS "http://$(kubectl get pod "$1" -o 'jsonpath={.status.podIP}'):2381/readyz"; }

# Succeeds if a pod has reached the other one, and still waits. The warning lists the members that don't respond.
waits_after_meeting() { # the names of two pods
    kubectl logs "$1" | grep 'waiting for another member.*--wait-for-all-founders' | grep -v "$2\."
}
has_decided() { is_ready "$1" || waits_after_meeting "$1" "$2"; }

check_that_two_wait() {
    eventually has_decided etcd-1 etcd-2
    eventually has_decided etcd-2 etcd-1
    for pod in etcd-{1,2}; do
        refuses 'error: 503' is_ready "$pod"
        refuses 'Error: ' kubectl exec "$pod" -- etcdctl put key value
    done
}

# Stops pods. A finalizer keeps them from being created again, like a node that is down.
take_away() {
    kubectl patch pod "$@" -p 'metadata: {finalizers: [keelson.example/away]}' >/dev/null
    kubectl delete pod "$@" --wait=false >/dev/null
    for pod; do eventually prints 'Succeeded|Failed' kubectl get pod "$pod" -o 'jsonpath={.status.phase}'; done
}
bring_back() { kubectl patch pod "$@" -p 'metadata: {finalizers: null}' >/dev/null; }

enter_namespace founding

step "Helm gives up before the pods start"
kubectl cordon cp1 >/dev/null
refuses 'INSTALLATION FAILED' install --timeout=5s
kubectl uncordon cp1 >/dev/null
start_writer http://etcd.founding.svc.cluster.local:2379
check_cluster 3
stop_writer
equal "$(initial_state)" new

step "two volumes are lost while the third pod is away"
# All stop first, because a new pod would learn of the cluster from an old one.
take_away etcd-{0,1,2}
kubectl delete pvc data-etcd-{1,2} --wait=false >/dev/null
bring_back etcd-{1,2}
check_that_two_wait

step "the third pod returns, and the two learn that they have lost their data"
bring_back etcd-0
for pod in etcd-{1,2}; do eventually prints 'has lost its data.*etcdutl recover' kubectl logs "$pod"; done
leave_namespace

step "a tool that only renders the chart grows one member to three, while that one is away"
enter_namespace rendered
apply() { helm template etcd "$CHART" --set replicaCount="$1" | kubectl apply -f - >/dev/null; }
apply 1
: >"$writes"
start_writer http://etcd.rendered.svc.cluster.local:2379
take_away etcd-0
apply 3
check_that_two_wait
bring_back etcd-0
check_cluster 3

step "and to five"
apply 5
check_cluster 5
stop_writer
leave_namespace

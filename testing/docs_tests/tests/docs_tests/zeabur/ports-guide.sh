# shellcheck shell=bash
# What users expect of the three ports of etcd1, which is one of $members.
: "${members:?}"

# 2379: keys, watches, leases, transactions and HTTP.
eventually prints OK etcdctl --endpoints=http://etcd1:2379 put mykey "myvalue"
eventually prints myvalue etcdctl --endpoints=http://etcd1:2379 get mykey
export ETCDCTL_ENDPOINTS=http://etcd1:2379
# Nothing repeats this command, and its login is slow on a busy machine.
etcdctl --dial-timeout=60s watch mykey --rev=1 >watched &
eventually grep myvalue watched
kill $!
lease=$(eventually etcdctl lease grant 3600 | cut -d' ' -f2)
eventually prints OK etcdctl put leased 1 --lease="$lease"
transaction() { printf 'value("mykey") = "myvalue"\n\nput other 1\n\n\n' | etcdctl txn; }
eventually prints SUCCESS transaction
prints '"etcdserver":"3.7.5"' curl http://etcd1:2379/version

for name in $members; do
    # 2380 has no client API.
    fails curl -fsS "http://$name:2380/v3/kv/range" -d '{"key":"bXlrZXk="}'

    # 2381: health and metrics.
    eventually prints '"health":"true"' curl "http://$name:2381/health"
    eventually prints 'etcd_server_has_leader 1' curl "http://$name:2381/metrics"
    prints etcd_server_proposals_committed_total curl "http://$name:2381/metrics"
    for check in data_corruption serializable_read linearizable_read; do
        eventually prints "[+]$check ok" curl "http://$name:2381/readyz?verbose"
    done
    prints ok curl "http://$name:2381/livez"

    fails grep -e 'http and grpc server on single port' -e 'to use default name' "$name.log"
done

# Troubleshooting finds the listeners, and a second server names the conflict.
prints LISTEN lsof -nP -i :2379
netstat -tlnp | grep 237
for port in 2379 2380 2381; do
    netstat -tlnp | grep ":$port .*etcd"
    grep -i "port\|listen\|bind" etcd1.log | grep ":$port"
done
taken=http://$(getent hosts etcd1 | cut -d' ' -f1):2379
prints 'address already in use' etcd --listen-client-urls="$taken" --advertise-client-urls="$taken"

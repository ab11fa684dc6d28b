# shellcheck shell=bash
# Another service of the project has the endpoints, the CA in ca.crt, and no password. It gets no key from any port.
: "${KEELSON_ENDPOINTS:?}"

everything='{"key":"AA==","range_end":"AA=="}'
eventually prints 'user name is empty' etcdctl --endpoints="$KEELSON_ENDPOINTS" --cacert=ca.crt get '' --prefix
for host in etcd{1,2,3}.zeabur.internal; do
    for url in "http://$host:2379" "https://$host:2382"; do
        eventually prints 'user name is empty' curl -sS --cacert ca.crt "$url/v3/kv/range" -d "$everything"
    done
    eventually prints 'user name is empty' curl -sS "http://$host:2379/v3/maintenance/snapshot" -d '{}'
    fails curl -fsS --insecure "https://$host:2380/members"
    for path in metrics keelson/insight; do
        eventually curl -fsS "http://$host:2381/$path" -o shown
        fails grep -F /service/ shown
    done
done

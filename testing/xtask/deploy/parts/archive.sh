# shellcheck shell=bash
# The chart with TLS, a password and an archive in S3; then a restore into an empty release.
# shellcheck source=../common.sh
. "$(dirname "$0")/../common.sh"
PASSWORD='open sesame'
mkdir -p archive/{pki,s3}
cd archive

step "an S3 server, an authority and a key"
echo '{"identities": [{"name": "a", "credentials": [{"accessKey": "id", "secretKey": "secret"}],
  "actions": ["Read", "Write", "List"]}]}' >users.json
background weed weed server -ip=192.0.2.11 -master.peers=none -master.volumeSizeLimitMB=64 -volume.max=100 -dir=s3 \
    -s3 -s3.config=users.json
weed=$!
eventually curl -fsS -X POST http://192.0.2.11:8888/buckets/bucket/
new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1)
openssl req -x509 "${new_key[@]}" -subj /CN=authority -keyout ca.key -out pki/ca.crt 2>/dev/null
docker run --rm -v "$PWD:/out" keelson:latest etcdutl archive keygen /out/archive.key >/dev/null
cat >values.yaml <<END
auth: {existingSecret: root}
tls:
  client: {enabled: true, existingSecret: tls, requireCertificates: true}
  peer: {enabled: true, existingSecret: tls}
archive: {url: "s3://bucket/etcd", keySecret: archive-key, credentialsSecret: s3}
END
etcdctl_options=(--user="root:$PASSWORD")
writer_options=(--password="$PASSWORD" --certificates="$PWD/pki")

create_secrets() {
    # The names that cert-manager would be asked for. The JSON gateway refuses a client with a common name.
    names=$(helm template etcd "$CHART" -n "$namespace" -s templates/certificates.yaml \
        --set tls.client.enabled=true,tls.issuerRef.name=any | sed -n 's/^    - /DNS:/p' | paste -sd,)
    openssl req -x509 "${new_key[@]}" -CA pki/ca.crt -CAkey ca.key -subj /O=etcd -addext "subjectAltName=$names" \
        -addext basicConstraints=CA:FALSE -keyout pki/tls.key -out pki/tls.crt 2>/dev/null
    kubectl create secret generic tls --from-file=pki
    kubectl create secret generic root --from-literal=password="$PASSWORD"$'\n'
    kubectl create secret generic archive-key --from-file=archive.key
    kubectl create secret generic s3 --from-literal={AWS_ACCESS_KEY_ID=id,AWS_SECRET_ACCESS_KEY=secret,AWS_REGION=any} \
        --from-literal=AWS_ENDPOINT_URL=http://192.0.2.11:8333
} >/dev/null

step "five members"
enter_namespace archive
create_secrets
install -f values.yaml --set replicaCount=5
start_writer https://etcd.archive.svc.cluster.local:2379
check_cluster 5
refuses 'permission denied' kubectl exec etcd-0 -- etcdctl get key
refuses 'curl: \((35|55|56)\)' curl -sS --cacert pki/ca.crt https://etcd.archive.svc.cluster.local:2379/version

step "down to three"
upgrade --set replicaCount=3
stop_writer
check_cluster 3
eventually prints 'Lag: +0 revisions' ctl archive status

step "all is lost"
kubectl delete namespace archive >/dev/null
enter_namespace restored
create_secrets

step "a restore from a wrong URL fails"
refuses archive-check install -f values.yaml --set restore.enabled=true,archive.url=s3://bucket/wrong
prints 'there is no archive at this URL' kubectl logs job/etcd-archive-check
equal "$(claims)" ""
helm uninstall etcd >/dev/null

step "a restore into an empty release"
install -f values.yaml --set restore.enabled=true
equal "$(initial_state)" existing
check_cluster 3
refuses 'permission denied' kubectl exec etcd-0 -c etcd -- etcdctl get key

step "the restored cluster goes on, and replaces a lost volume"
start_writer https://etcd.restored.svc.cluster.local:2379
upgrade --set restore.enabled=false
lose_volume etcd-2
stop_writer
check_cluster 3
eventually prints 'Lag: +0 revisions' ctl archive status
leave_namespace
kill $weed

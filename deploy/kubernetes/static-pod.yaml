# /etc/kubernetes/manifests/etcd.yaml of a control-plane node, as kubeadm writes it: same flags, certificates and probes.
# Here the node is cp1, 192.0.2.11. Only the image and the last flag differ from etcd's. kubeadm writes this file again at
# an upgrade, so set both in its configuration, not only here: see docs/operating/kubeadm.md.
apiVersion: v1
kind: Pod
metadata:
  name: etcd
  namespace: kube-system
  annotations:
    kubeadm.kubernetes.io/etcd.advertise-client-urls: https://192.0.2.11:2379
  labels:
    component: etcd
    tier: control-plane
spec:
  hostNetwork: true
  priority: 2000001000
  priorityClassName: system-node-critical
  securityContext:
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: etcd
      image: registry.example/keelson/etcd:3.7.5-0
      imagePullPolicy: IfNotPresent
      command:
        - etcd
        - --name=cp1
        - --advertise-client-urls=https://192.0.2.11:2379
        - --listen-client-urls=https://127.0.0.1:2379,https://192.0.2.11:2379
        - --initial-advertise-peer-urls=https://192.0.2.11:2380
        - --listen-peer-urls=https://192.0.2.11:2380
        - --initial-cluster=cp1=https://192.0.2.11:2380
        - --listen-metrics-urls=http://127.0.0.1:2381
        - --data-dir=/var/lib/etcd
        - --cert-file=/etc/kubernetes/pki/etcd/server.crt
        - --key-file=/etc/kubernetes/pki/etcd/server.key
        - --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --client-cert-auth=true
        - --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
        - --peer-key-file=/etc/kubernetes/pki/etcd/peer.key
        - --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --peer-client-cert-auth=true
        - --feature-gates=InitialCorruptCheck=true
        - --watch-progress-notify-interval=5s
        - --snapshot-count=10000
        - --auto-replace-delay=0
      ports:
        - {name: probe-port, containerPort: 2381, protocol: TCP}
      livenessProbe:
        httpGet: {host: 127.0.0.1, path: /livez, port: probe-port, scheme: HTTP}
        initialDelaySeconds: 10
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 8
      readinessProbe:
        httpGet: {host: 127.0.0.1, path: /readyz, port: probe-port, scheme: HTTP}
        periodSeconds: 1
        timeoutSeconds: 15
        failureThreshold: 3
      startupProbe:
        httpGet: {host: 127.0.0.1, path: /readyz, port: probe-port, scheme: HTTP}
        initialDelaySeconds: 10
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 24
      resources:
        requests: {cpu: 100m, memory: 100Mi}
      volumeMounts:
        - {name: etcd-data, mountPath: /var/lib/etcd}
        - {name: etcd-certs, mountPath: /etc/kubernetes/pki/etcd}
  volumes:
    - name: etcd-data
      hostPath: {path: /var/lib/etcd, type: DirectoryOrCreate}
    - name: etcd-certs
      hostPath: {path: /etc/kubernetes/pki/etcd, type: DirectoryOrCreate}

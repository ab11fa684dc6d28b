# Three members, for Kubernetes 1.30 and later. A test keeps this equal to the defaults of the chart in deploy/helm, which also
# has TLS, a password and scaling. Names and peer URLs differ from the chart's, because existing volumes have these.
#
#   kubectl apply -k deploy/kubernetes
#
# ETCD_INITIAL_CLUSTER counts at a member's first start only, so `kubectl scale` alone adds nobody. Up, one at a time:
# `etcdctl member add etcd-3 --learner --peer-urls=http://etcd-3.etcd-peers:2380`, then etcd-3 into ETCD_INITIAL_CLUSTER,
# ETCD_INITIAL_CLUSTER_STATE=existing and `replicas: 4`, then `etcdctl member promote` with its id until that is taken: a
# learner is not ready. Down: `etcdctl member remove` of the highest number, then fewer replicas, then delete its claim.
#
# A pod whose volume is lost waits for 30 seconds, and then has the cluster replace it under a new member ID. A second one
# within an hour is not ready until `etcdctl member replace etcd-N` is run: see docs/incidents/runbooks.md.
apiVersion: v1
kind: Service
metadata:
  name: etcd-peers
  labels: {app.kubernetes.io/name: etcd}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: keelson-kubernetes}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
apiVersion: v1
kind: Service
metadata:
  name: etcd
  labels: {app.kubernetes.io/name: etcd}
spec:
  selector: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: keelson-kubernetes}
  ports:
    - {name: client, port: 2379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: etcd
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: keelson-kubernetes}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: etcd
  labels: {app.kubernetes.io/name: etcd}
spec:
  serviceName: etcd-peers
  replicas: 3
  podManagementPolicy: Parallel
  # In a rollout, the next one only once this one has kept up for a while.
  minReadySeconds: 10
  # With the default, every deleted pod would return with the new revision, even while the rollout is stuck on it. The null
  # removes that default from an existing StatefulSet.
  updateStrategy: {type: RollingUpdate, rollingUpdate: null}
  # Kubernetes can't change this selector. A StatefulSet also checks the names of its pods, which a service does not.
  selector:
    matchLabels: {app.kubernetes.io/name: etcd}
  template:
    metadata:
      labels: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: keelson-kubernetes}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "2381"
    spec:
      # A leader hands over before it stops.
      terminationGracePeriodSeconds: 60
      # Kubernetes' variables for the service `etcd` begin with ETCD_ and are no settings; nor is its API called.
      enableServiceLinks: false
      automountServiceAccountToken: false
      serviceAccountName: default
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: keelson-kubernetes}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: keelson-kubernetes}
      containers:
        - name: etcd
          image: keelson:latest
          imagePullPolicy: IfNotPresent
          command: [/usr/local/bin/etcd]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          env:
            - name: ETCD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: ETCD_DATA_DIR, value: /var/lib/etcd/data}
            - {name: ETCD_LISTEN_CLIENT_URLS, value: "http://0.0.0.0:2379"}
            - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "http://$(ETCD_NAME).etcd-peers.$(POD_NAMESPACE).svc:2379"}
            - {name: ETCD_LISTEN_PEER_URLS, value: "http://0.0.0.0:2380"}
            - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "http://$(ETCD_NAME).etcd-peers:2380"}
            - {name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:2381"}
            - name: ETCD_INITIAL_CLUSTER
              value: etcd-0=http://etcd-0.etcd-peers:2380,etcd-1=http://etcd-1.etcd-peers:2380,etcd-2=http://etcd-2.etcd-peers:2380
            - {name: ETCD_INITIAL_CLUSTER_STATE, value: new}
            - {name: ETCD_INITIAL_CLUSTER_TOKEN, value: keelson-kubernetes}
            - {name: ETCD_WAIT_FOR_ALL_BOOTSTRAP_MEMBERS, value: "true"}
            - {name: ETCD_JOIN_TIMEOUT, value: 1h}
            - {name: ETCD_AUTO_COMPACTION_MODE, value: periodic}
            - {name: ETCD_AUTO_COMPACTION_RETENTION, value: 1h}
            - {name: ETCD_ARCHIVE_KEY_FILE, value: /etc/etcd/archive/archive.key}
          # With these two secrets, the cluster has an archive (docs/operating/archive.md):
          #   kubectl create secret generic etcd-archive-key --from-file=archive.key
          #   kubectl create secret generic etcd-archive --from-literal=ETCD_ARCHIVE_URL=s3://BUCKET/PREFIX \
          #     --from-literal=AWS_ACCESS_KEY_ID=... --from-literal=AWS_SECRET_ACCESS_KEY=... --from-literal=AWS_REGION=...
          envFrom:
            - secretRef: {name: etcd-archive, optional: true}
          # The member serves until the service has forgotten it.
          lifecycle:
            preStop: {sleep: {seconds: 5}}
          # A restart does not help a learner, or a member without a quorum, so only readiness depends on these.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 15
            failureThreshold: 3
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 15
            failureThreshold: 300
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: data, mountPath: /var/lib/etcd}
            - {name: archive-key, mountPath: /etc/etcd/archive, readOnly: true}
      volumes:
        # For the temporary files of etcdctl and etcdutl.
        - {name: tmp, emptyDir: {}}
        - name: archive-key
          secret: {secretName: etcd-archive-key, optional: true}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}

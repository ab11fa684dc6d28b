//! Values like the objects that Kubernetes stores: pods with the usual metadata, managed fields and status.

/// Spreads numbers evenly.
pub fn mix(n: u64) -> u64 {
    types::random::nth(0, n)
}

/// Appends a protobuf field with a length.
fn field(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    out.push(tag << 3 | 2);
    let mut len = bytes.len();
    while len > 127 {
        out.push(len as u8 | 128);
        len >>= 7;
    }
    out.push(len as u8);
    out.extend_from_slice(bytes);
}

fn message(fields: &[(u8, &[u8])]) -> Vec<u8> {
    let mut out = vec![];
    fields.iter().for_each(|(tag, bytes)| field(&mut out, *tag, bytes));
    out
}

fn uuid(n: u64) -> String {
    let (a, b) = (mix(n), mix(n ^ 0xabcd));
    format!(
        "{:08x}-{:04x}-4{:03x}-8{:03x}-{:012x}",
        a >> 32,
        a >> 16 & 0xffff,
        a & 0xfff,
        b >> 52,
        b & 0xffff_ffff_ffff
    )
}

fn sha256(n: u64) -> String {
    (0..4).map(|i| format!("{:016x}", mix(n * 4 + i))).collect()
}

fn time(n: u64) -> Vec<u8> {
    let secs = 1_700_000_000 + mix(n) % 30_000_000;
    [
        &[8][..],
        &(0..5).map(|i| (secs >> (7 * i)) as u8 & 127 | if i < 4 { 128 } else { 0 }).collect::<Vec<_>>(),
    ]
    .concat()
}

const CONTROLLER_FIELDS: &str = r#"{"f:metadata":{"f:generateName":{},"f:labels":{".":{},"f:app.kubernetes.io/name":{},"f:app.kubernetes.io/instance":{},"f:pod-template-hash":{}},"f:ownerReferences":{".":{},"k:{\"uid\":\"UID\"}":{}}},"f:spec":{"f:containers":{"k:{\"name\":\"server\"}":{".":{},"f:env":{".":{},"k:{\"name\":\"LOG_LEVEL\"}":{".":{},"f:name":{},"f:value":{}},"k:{\"name\":\"POD_IP\"}":{".":{},"f:name":{},"f:valueFrom":{".":{},"f:fieldRef":{}}}},"f:image":{},"f:imagePullPolicy":{},"f:livenessProbe":{".":{},"f:failureThreshold":{},"f:httpGet":{".":{},"f:path":{},"f:port":{},"f:scheme":{}},"f:periodSeconds":{},"f:successThreshold":{},"f:timeoutSeconds":{}},"f:name":{},"f:ports":{".":{},"k:{\"containerPort\":8080,\"protocol\":\"TCP\"}":{".":{},"f:containerPort":{},"f:name":{},"f:protocol":{}}},"f:resources":{".":{},"f:limits":{".":{},"f:cpu":{},"f:memory":{}},"f:requests":{".":{},"f:cpu":{},"f:memory":{}}},"f:terminationMessagePath":{},"f:terminationMessagePolicy":{}}},"f:dnsPolicy":{},"f:enableServiceLinks":{},"f:restartPolicy":{},"f:schedulerName":{},"f:securityContext":{},"f:terminationGracePeriodSeconds":{}}}"#;

const KUBELET_FIELDS: &str = r#"{"f:status":{"f:conditions":{"k:{\"type\":\"ContainersReady\"}":{".":{},"f:lastProbeTime":{},"f:lastTransitionTime":{},"f:status":{},"f:type":{}},"k:{\"type\":\"Initialized\"}":{".":{},"f:lastProbeTime":{},"f:lastTransitionTime":{},"f:status":{},"f:type":{}},"k:{\"type\":\"Ready\"}":{".":{},"f:lastProbeTime":{},"f:lastTransitionTime":{},"f:status":{},"f:type":{}}},"f:containerStatuses":{},"f:hostIP":{},"f:phase":{},"f:podIP":{},"f:podIPs":{".":{},"k:{\"ip\":\"IP\"}":{".":{},"f:ip":{}}},"f:startTime":{}}}"#;

/// The `n`th pod: some 4 kB, of which about 500 bytes are its own.
pub fn pod(n: u64) -> Vec<u8> {
    let service = mix(n) % 300;
    let (owner, set) = (uuid(service + 1_000_000_000), mix(service) >> 24 & 0xff_ffff_ffff);
    let name = format!("service-{service}-{set:010x}-{:05x}", mix(n ^ 5) & 0xf_ffff);
    let ip = format!("10.{}.{}.{}", mix(n) >> 8 & 63, mix(n) >> 16 & 255, mix(n) >> 24 & 255);
    let node = mix(n ^ 9) % 200;
    let label = |key: &str, value: &str| message(&[(1, key.as_bytes()), (2, value.as_bytes())]);
    let managed = |manager: &str, fields: String, subresource: &str| {
        message(&[
            (1, manager.as_bytes()),
            (2, b"Update"),
            (3, b"v1"),
            (4, &time(n)),
            (6, b"FieldsV1"),
            (7, &message(&[(1, fields.as_bytes())])),
            (8, subresource.as_bytes()),
        ])
    };
    let metadata = message(&[
        (1, name.as_bytes()),
        (2, format!("service-{service}-{set:010x}-").as_bytes()),
        (3, format!("team-{}", service % 40).as_bytes()),
        (5, uuid(n).as_bytes()),
        (8, &time(n)),
        (11, &label("app.kubernetes.io/name", &format!("service-{service}"))),
        (11, &label("app.kubernetes.io/instance", &format!("service-{service}-production"))),
        (11, &label("pod-template-hash", &format!("{set:010x}"))),
        (
            13,
            &message(&[
                (1, b"ReplicaSet"),
                (3, format!("service-{service}-{set:010x}").as_bytes()),
                (4, owner.as_bytes()),
                (5, b"apps/v1"),
            ]),
        ),
        (17, &managed("kube-controller-manager", CONTROLLER_FIELDS.replace("UID", &owner), "")),
        (17, &managed("kubelet", KUBELET_FIELDS.replace("IP", &ip), "status")),
    ]);
    let image = format!(
        "registry.example.com/team-{}/service-{service}:v1.{}.{}",
        service % 40,
        service % 17,
        service % 7
    );
    let access = format!("kube-api-access-{:05x}", mix(n ^ 3) & 0xf_ffff);
    let env = |key: &str, value: &str| message(&[(1, key.as_bytes()), (2, value.as_bytes())]);
    let container = message(&[
        (1, b"server"),
        (2, image.as_bytes()),
        (3, b"--config=/etc/service/config.yaml"),
        (6, &message(&[(1, b"http"), (4, b"TCP")])),
        (7, &env("LOG_LEVEL", "info")),
        (7, &env("POD_IP", "status.podIP")),
        (8, &message(&[(1, b"cpu\x12\x05\n\x03500m"), (1, b"memory\x12\x07\n\x05512Mi")])),
        (9, &message(&[(1, access.as_bytes()), (3, b"/var/run/secrets/kubernetes.io/serviceaccount")])),
        (13, b"/dev/termination-log"),
        (14, b"IfNotPresent"),
        (20, b"File"),
    ]);
    let toleration = |key: &str| message(&[(1, key.as_bytes()), (2, b"Exists"), (4, b"NoExecute")]);
    let spec = message(&[
        (
            1,
            &message(&[
                (1, access.as_bytes()),
                (2, b"kube-root-ca.crt\x12\x06ca.crt\x1a\x06ca.crt namespace metadata.namespace token"),
            ]),
        ),
        (2, &container),
        (3, b"Always"),
        (6, b"ClusterFirst"),
        (8, format!("service-{service}").as_bytes()),
        (10, format!("node-{node:03}.eu-central-1.compute.internal").as_bytes()),
        (19, b"default-scheduler"),
        (22, &toleration("node.kubernetes.io/not-ready")),
        (22, &toleration("node.kubernetes.io/unreachable")),
    ]);
    let condition =
        |kind: &str, i: u64| message(&[(1, kind.as_bytes()), (2, b"True"), (4, &time(n ^ i << 32))]);
    let status = message(&[
        (1, b"Running"),
        (2, &condition("Initialized", 1)),
        (2, &condition("Ready", 2)),
        (2, &condition("ContainersReady", 3)),
        (2, &condition("PodScheduled", 4)),
        (5, format!("192.168.{}.{}", node / 100, node % 100).as_bytes()),
        (6, ip.as_bytes()),
        (7, &time(n)),
        (
            8,
            &message(&[
                (1, b"server"),
                (6, image.as_bytes()),
                (7, format!("registry.example.com/service-{service}@sha256:{}", sha256(service)).as_bytes()),
                (8, format!("containerd://{}", sha256(n + 1_000_000)).as_bytes()),
            ]),
        ),
        (9, b"Burstable"),
        (12, &message(&[(1, ip.as_bytes())])),
    ]);
    let pod = message(&[(1, &metadata), (2, &spec), (3, &status)]);
    [&b"k8s\0"[..], &message(&[(1, &message(&[(1, b"v1"), (2, b"Pod")])), (2, &pod), (3, b""), (4, b"")])]
        .concat()
}

"""The processes of a control plane: three etcd members, kube-apiserver, the controllers and the scheduler."""

import json
import os
import subprocess
import sys
import urllib.request
from functools import partial
from pathlib import Path
from typing import Any

from etcd_member import Member, Process

from api import Api, wait_until

KUBERNETES = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "keelson" / "kube"
MEMBERS = (1, 2, 3)


class Cluster:
    """Keeps its certificates, data and logs in `directory`, and listens on ports from `port` to `port + 32`."""

    def __init__(self, binaries: Path, directory: Path, port: int) -> None:
        self.binaries, self.directory, self.port = binaries, directory, port
        self.pki = directory / "pki"
        self.processes: dict[str, Process] = {}
        peer_urls = {f"cp{number}": f"https://127.0.0.1:{port + 10 * number + 1}" for number in MEMBERS}
        self.members = [
            Member(binaries / "etcd", directory, f"cp{number}", f"https://127.0.0.1:{port + 10 * number}", peer_urls)
            for number in MEMBERS
        ]
        self.endpoints = ",".join(member.url for member in self.members)
        make_certificates(self.pki)
        self.api = Api(self.pki, port)

    def start(self) -> None:
        """Returns when the controllers work."""
        for member in MEMBERS:
            self.start_member(member)
        for member in MEMBERS:
            wait_until(f"member {member} ready", 60, partial(self.monitor, member, "/readyz"))
        self.start_apiserver()
        wait_until("apiserver ready", 150, lambda: self.api.call("GET", "/readyz")[0] == 200, pause=1)
        self.start_controllers()
        self.wait_for_service_account("default", 120)

    def kill(self) -> None:
        for process in *self.members, *self.processes.values():
            process.kill()

    def wait_for_service_account(self, namespace: str, seconds: float) -> None:
        """Waits until the controllers have prepared a namespace for pods."""
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/default"
        wait_until(f"service account of {namespace}", seconds, lambda: self.api.require("GET", path))

    def monitor(self, member: int, path: str) -> bytes:
        """A page of a member's metrics port."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(self.metrics_url(member) + path, timeout=10) as response:
            return bytes(response.read())

    def hashes_agree(self) -> bool:
        revision = min(member["Status"]["header"]["revision"] for member in self.etcdctl("endpoint", "status"))
        hashes = [member["HashKV"]["hash"] for member in self.etcdctl("endpoint", "hashkv", f"--rev={revision}")]
        return len(hashes) == len(MEMBERS) and len(set(hashes)) == 1

    def etcdctl(self, *arguments: str) -> Any:
        command = [
            f"{self.binaries}/etcdctl",
            f"--endpoints={self.endpoints}",
            f"--cacert={self.pki}/etcd/ca.crt",
            f"--cert={self.pki}/apiserver-etcd-client.crt",
            f"--key={self.pki}/apiserver-etcd-client.key",
            "--dial-timeout=20s",
            "--command-timeout=30s",
            "--write-out=json",
            *arguments,
        ]
        return json.loads(subprocess.run(command, capture_output=True).stdout)

    def metrics_url(self, member: int) -> str:
        return f"http://127.0.0.1:{self.port + 10 * member + 2}"

    def start_member(self, member: int) -> None:
        pki = self.pki / "etcd"
        self.members[member - 1].start(
            f"--listen-metrics-urls={self.metrics_url(member)}",
            f"--cert-file={pki}/server.crt",
            f"--key-file={pki}/server.key",
            f"--trusted-ca-file={pki}/ca.crt",
            "--client-cert-auth=true",
            f"--peer-cert-file={pki}/peer.crt",
            f"--peer-key-file={pki}/peer.key",
            f"--peer-trusted-ca-file={pki}/ca.crt",
            "--peer-client-cert-auth=true",
            "--feature-gates=InitialCorruptCheck=true",
            "--watch-progress-notify-interval=5s",
            "--snapshot-count=10000",
        )

    def start_apiserver(self) -> None:
        self.spawn(
            "apiserver",
            f"{KUBERNETES}/bin/kube-apiserver",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--secure-port={self.port}",
            f"--etcd-servers={self.endpoints}",
            f"--etcd-cafile={self.pki}/etcd/ca.crt",
            f"--etcd-certfile={self.pki}/apiserver-etcd-client.crt",
            f"--etcd-keyfile={self.pki}/apiserver-etcd-client.key",
            f"--client-ca-file={self.pki}/ca.crt",
            f"--tls-cert-file={self.pki}/apiserver.crt",
            f"--tls-private-key-file={self.pki}/apiserver.key",
            "--authorization-mode=Node,RBAC",
            f"--service-account-key-file={self.pki}/sa.key",
            f"--service-account-signing-key-file={self.pki}/sa.key",
            "--service-account-issuer=https://localhost",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--etcd-compaction-interval=1m",
        )

    def start_controllers(self) -> None:
        common = [
            f"--kubeconfig={self.write_kubeconfig()}",
            "--secure-port=0",
            "--kube-api-qps=50",
            "--kube-api-burst=50",
            # On a busy machine they would lose their election, and end.
            "--leader-elect=false",
        ]
        self.spawn(
            "controllers",
            f"{KUBERNETES}/bin/kube-controller-manager",
            *common,
            f"--root-ca-file={self.pki}/ca.crt",
            f"--service-account-private-key-file={self.pki}/sa.key",
            f"--flex-volume-plugin-dir={self.directory}/flex",
            "--node-monitor-grace-period=10m",
        )
        self.spawn("scheduler", f"{KUBERNETES}/bin/kube-scheduler", *common)

    def write_kubeconfig(self) -> Path:
        cluster = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": f"{self.pki}/ca.crt"}
        user = {"client-certificate": f"{self.pki}/admin.crt", "client-key": f"{self.pki}/admin.key"}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "c",
            "clusters": [{"name": "c", "cluster": cluster}],
            "users": [{"name": "c", "user": user}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}],
        }
        path = self.directory / "kubeconfig"
        path.write_text(json.dumps(config))
        return path

    def spawn(self, name: str, *command: str) -> None:
        self.processes[name] = Process(self.directory / f"{name}.log").spawn(command)


def install_kubernetes() -> None:
    if not (KUBERNETES / "bin/kube-apiserver").exists():
        create = ["micromamba", "create", "-q", "-y", "-p", str(KUBERNETES), "--override-channels", "-c", "conda-forge"]
        subprocess.run([*create, "kubernetes-server=1.34", "kubernetes-client=1.34"], check=True, stdout=sys.stderr)


def make_certificates(pki: Path) -> None:
    """Writes the files of kubeadm that are needed here, with its kind of keys and its names."""
    (pki / "etcd").mkdir(parents=True)
    key_usage = "keyUsage=critical,digitalSignature,keyEncipherment"

    def openssl(*arguments: str) -> None:
        subprocess.run(["openssl", *arguments], check=True, capture_output=True, cwd=pki)

    def issue(name: str, subject: str, extensions: list[str], *signer: str) -> None:
        request = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "365", "-subj", subject]
        added = [word for extension in extensions for word in ("-addext", extension)]
        openssl(*request, "-keyout", f"{name}.key", "-out", f"{name}.crt", *added, *signer)

    def leaf(name: str, subject: str, authority: str, purposes: str) -> None:
        extensions = [
            key_usage,
            "basicConstraints=critical,CA:FALSE",
            f"extendedKeyUsage={purposes}",
            "subjectAltName=DNS:localhost,IP:127.0.0.1",
        ]
        issue(name, subject, extensions, "-CA", f"{authority}.crt", "-CAkey", f"{authority}.key")

    issue("ca", "/CN=kubernetes", [f"{key_usage},keyCertSign"])
    issue("etcd/ca", "/CN=etcd-ca", [f"{key_usage},keyCertSign"])
    leaf("etcd/server", "/CN=member", "etcd/ca", "serverAuth,clientAuth")
    leaf("etcd/peer", "/CN=member", "etcd/ca", "serverAuth,clientAuth")
    leaf("apiserver-etcd-client", "/CN=kube-apiserver-etcd-client", "etcd/ca", "clientAuth")
    leaf("apiserver", "/CN=kube-apiserver", "ca", "serverAuth")
    leaf("admin", "/O=system:masters/CN=admin", "ca", "clientAuth")
    openssl("genrsa", "-out", "sa.key", "2048")

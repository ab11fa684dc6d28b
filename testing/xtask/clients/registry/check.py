"""check.py ETCD COMMAND...: checks one of the manual's service registries against three members of ETCD.

Each step waits for its result without a limit, so run this under `timeout`.
"""

import base64
import contextlib
import json
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

Process = subprocess.Popen[str]


@contextlib.contextmanager
def running(*command: str) -> Iterator[Process]:
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


class Cluster:
    """Three members, which are killed when `stack` is closed."""

    def __init__(self, program: str, peers: list[str], stack: contextlib.ExitStack) -> None:
        self.program = program
        self.peers = peers
        self.stack = stack
        self.directory = stack.enter_context(tempfile.TemporaryDirectory())
        self.members: dict[int, Process] = {}

    def start(self, index: int, endpoint: str) -> None:
        flags = [
            f"--name=m{index}",
            f"--data-dir={self.directory}/{index}",
            f"--listen-client-urls=http://{endpoint}",
            f"--advertise-client-urls=http://{endpoint}",
            f"--listen-peer-urls=http://{self.peers[index]}",
            f"--initial-advertise-peer-urls=http://{self.peers[index]}",
            "--initial-cluster=" + ",".join(f"m{at}=http://{peer}" for at, peer in enumerate(self.peers)),
            "--log-level=error",
        ]
        self.members[index] = self.stack.enter_context(running(self.program, *flags))

    def kill(self, index: int) -> None:
        member = self.members.pop(index)
        member.kill()
        member.wait()

    def serve_at(self, endpoints: list[str]) -> None:
        """Kills the members that run, and starts all with these client ports."""
        for index in list(self.members):
            self.kill(index)
        for index, endpoint in enumerate(endpoints):
            self.start(index, endpoint)


def call(endpoint: str, path: str, **fields: object) -> Any:
    """Makes a call, and repeats it while the member starts or has no leader."""
    body = json.dumps(fields, default=lambda value: base64.b64encode(value).decode())
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    while True:
        try:
            with without_proxy.open(f"http://{endpoint}/v3/{path}", body.encode()) as response:
                return json.load(response)
        except OSError as error:
            if isinstance(error, urllib.error.HTTPError) and error.code < 500:
                raise
            time.sleep(0.1)


def expect(registry: Process, addresses: str, step: str) -> None:
    print(step, flush=True)
    assert registry.stdout is not None
    assert f"instances: {addresses}\n" in registry.stdout, "the registry has ended"


def free_addresses(count: int) -> list[str]:
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


def expect_recovery(registry: Process, endpoint: str, fault: str) -> None:
    """Checks that the instance still announces itself and follows the others."""
    call(endpoint, "kv/deleterange", key=b"services/a")
    call(endpoint, "kv/put", key=b"services/new", value=fault.encode())
    expect(registry, f"a:1 {fault}", f"it replaces its deleted key while {fault}")


def main() -> None:
    program, *command = sys.argv[1:]
    addresses = free_addresses(9)
    endpoints, hidden, peers = addresses[:3], addresses[3:6], addresses[6:]
    command.append(",".join(endpoints))

    with contextlib.ExitStack() as stack:
        cluster = Cluster(program, peers, stack)
        cluster.serve_at(endpoints)
        call(endpoints[0], "kv/put", key=b"services/old", value=b"old:1")
        first = stack.enter_context(running(*command, "a", "a:1"))
        expect(first, "a:1 old:1", "an instance sees itself and an earlier one")

        with running(*command, "b", "b:1"):
            expect(first, "a:1 b:1 old:1", "it sees a later one")
        expect(first, "a:1 old:1", "a killed instance disappears")

        lease = call(endpoints[0], "kv/range", key=b"services/a")["kvs"][0]["lease"]
        call(endpoints[0], "lease/revoke", ID=lease)
        expect(first, "old:1", "an instance loses its lease")
        expect(first, "a:1 old:1", "it registers again")

        # The registry does not know these ports, so it misses the changes.
        cluster.serve_at(hidden)
        call(hidden[0], "kv/deleterange", key=b"services/old")
        written = call(hidden[0], "kv/put", key=b"services/new", value=b"new:1")
        call(hidden[0], "kv/compaction", revision=written["header"]["revision"], physical=True)
        cluster.serve_at(endpoints)
        expect(first, "a:1 new:1", "it catches up after a lost connection and a compaction")

        for index, endpoint in enumerate(endpoints):
            cluster.kill(index)
            expect_recovery(first, endpoints[index - 1], f"member {index} is down")
            cluster.start(index, endpoint)
            call(endpoint, "kv/range", key=b"any")

        for index, member in cluster.members.items():
            member.send_signal(signal.SIGSTOP)
            expect_recovery(first, endpoints[index - 1], f"member {index} hangs")
            member.send_signal(signal.SIGCONT)


if __name__ == "__main__":
    main()

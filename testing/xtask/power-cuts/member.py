"""A member on a recorded disk, and calls to it as JSON."""

import base64
import functools
import http.client
import json
import signal
import subprocess
import threading
import time
from collections.abc import Sequence
from typing import Any

from rig import Rig, Wrong, run

READY_SECONDS = 60


def b64(data: str | bytes) -> str:
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


@functools.cache
def is_etcd_3_5(programs: str) -> bool:
    return "Version: 3.5." in run(f"{programs}/etcd", "--version")[1]


class Member:
    """Member `number` of a cluster of `size`. Its data is on the disk with the same number."""

    def __init__(
        self,
        rig: Rig,
        programs: str,
        flags: Sequence[str],
        number: int = 0,
        size: int = 1,
        scheme: str = "http",
    ) -> None:
        self.rig, self.programs, self.number, self.name = rig, programs, number, f"m{number}"
        self.process: subprocess.Popen[bytes] | None = None
        self.data, self.log = rig.path(number) + "/data", f"{rig.dir}/m{number}.log"
        self.port, self.local = 2379 + 10 * number, threading.local()
        self.url = f"http://127.0.0.1:{self.port}"
        peers = [f"{scheme}://127.0.0.1:{2380 + 10 * n}" for n in range(size)]
        self.identity = [
            f"--name={self.name}",
            f"--initial-advertise-peer-urls={peers[number]}",
            "--initial-cluster=" + ",".join(f"m{n}={peer}" for n, peer in enumerate(peers)),
        ]
        self.flags = [
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={peers[number]}",
            *flags,
        ]
        rig.killers.append(self.kill)

    def start(self, *flags: str) -> "Member":
        with open(self.log, "w") as log:
            command = [
                f"{self.programs}/etcd",
                f"--data-dir={self.data}",
                *self.identity,
                *self.flags,
                *flags,
            ]
            if is_etcd_3_5(self.programs):
                command = [
                    it.replace("--snapshot-catchup", "--experimental-snapshot-catchup") for it in command
                ]
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        return self

    def stop(self, how: int = signal.SIGTERM) -> None:
        if self.process:
            self.process.send_signal(how)
            self.process.wait(90)
            self.process = None
            for line in self.complaints():
                self.rig.messages[line.get("level", "") + ": " + line.get("msg", "")[:110]] += 1

    def kill(self) -> None:
        self.stop(signal.SIGKILL)

    def has_exited(self, seconds: float) -> bool:
        try:
            return self.process is None or self.process.wait(seconds) is not None
        except subprocess.TimeoutExpired:
            return False

    def complaints(self) -> list[dict[str, str]]:
        with open(self.log, errors="replace") as log:
            lines = [line for line in log if '"level":"info"' not in line and line.endswith("\n")]
        return [json.loads(line) if line.startswith("{") else {"msg": line.strip()} for line in lines]

    def last_words(self) -> str:
        words = " | ".join(f"{line.get('msg')}: {line.get('error', '')}" for line in self.complaints()[-2:])
        return words.replace(self.rig.dir, "")[:900]

    def etcdctl(self, *words: str) -> tuple[int, str]:
        return run(f"{self.programs}/etcdctl", f"--endpoints={self.url}", "--command-timeout=60s", *words)

    def call(self, path: str, **request: object) -> Any:
        """Each thread keeps a connection for as long as the process runs."""
        if getattr(self.local, "process", self) is not self.process:
            self.local.process = self.process
            self.local.connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)
        try:
            self.local.connection.request("POST", "/v3/" + path, json.dumps(request).encode())
            response = self.local.connection.getresponse()
            body = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.local.connection.close()
            raise Wrong(f"{path}: {error!r}") from error
        if response.status != 200:
            raise Wrong(f"{path}: {body[:300].decode()}")
        return json.loads(body)

    def ready(self) -> int:
        """Waits for a linearizable read, and returns its revision."""
        end = time.monotonic() + READY_SECONDS
        while True:
            try:
                return int(self.call("kv/range", key=b64("x"))["header"]["revision"])
            except Wrong as error:
                if self.has_exited(0.04):
                    raise Wrong(f"{self.name} does not start: {self.last_words()}") from error
                if time.monotonic() > end:
                    raise Wrong(f"{self.name} does not serve: {error}; {self.last_words()}") from error


def start_all(members: Sequence[Member]) -> None:
    for member in members:
        member.start()
    for member in members:
        member.ready()

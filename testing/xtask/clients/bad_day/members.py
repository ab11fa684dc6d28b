"""Three members on loopback, which the test calls through the JSON gateway and without a relay."""

import asyncio
import base64
import http.client
import json
import socket
import subprocess
from pathlib import Path
from typing import Any

MEMBERS = range(3)
# Attempts of a call, a fifth of a second apart. They cover an election on a busy machine.
ATTEMPTS = 300


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def prefix_range(prefix: str) -> dict[str, str]:
    return {"key": encoded(prefix), "range_end": encoded(prefix + "~")}


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


class Members:
    def __init__(self, program: Path, directory: Path, has_tls: bool) -> None:
        self.program, self.directory, self.has_tls = program, directory, has_tls
        self.ports = [free_port() for _ in MEMBERS]
        # The URLs for a proxy. TLS gets further ports, because the test's own calls do not use it.
        self.urls = [
            f"https://127.0.0.1:{free_port()}" if has_tls else f"http://127.0.0.1:{port}" for port in self.ports
        ]
        self.peers = [f"http://127.0.0.1:{free_port()}" for _ in MEMBERS]
        self.processes = {member: self.start(member) for member in MEMBERS}
        # The member that gets all calls and new connections.
        self.serving = 0

    def start(self, member: int) -> subprocess.Popen[bytes]:
        client, peer = f"http://127.0.0.1:{self.ports[member]}", self.peers[member]
        flags = {
            "name": f"m{member}",
            "data-dir": self.directory / f"m{member}",
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": ",".join(f"m{other}={url}" for other, url in enumerate(self.peers)),
        }
        if self.has_tls:
            flags["listen-client-urls"] = f"{client},{self.urls[member]}"
            flags["cert-file"] = self.directory / "server.pem"
            flags["key-file"] = self.directory / "server.key"
        with open(self.directory / f"m{member}.log", "ab") as log:
            return subprocess.Popen([self.program, *(f"--{name}={value}" for name, value in flags.items())], stderr=log)

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()

    def port(self) -> int:
        return self.ports[self.serving]

    def post(self, path: str, request: dict[str, Any]) -> Any:
        connection = http.client.HTTPConnection("127.0.0.1", self.port(), timeout=20)
        try:
            connection.request("POST", f"/v3/{path}", json.dumps(request))
            return json.load(connection.getresponse())
        except (OSError, ValueError, http.client.HTTPException) as error:
            return {"error": str(error)}
        finally:
            connection.close()

    async def call(self, path: str, request: dict[str, Any]) -> Any:
        """Repeats the call until it succeeds, so it has to be harmless if it takes effect twice."""
        for _ in range(ATTEMPTS):
            response = await asyncio.to_thread(self.post, path, request)
            if "header" in response:
                return response
            await asyncio.sleep(0.2)
        raise RuntimeError(f"{path}: {response}")

    async def revision(self) -> int:
        return int((await self.call("kv/range", {"key": encoded("none")}))["header"]["revision"])

    async def create(self, key: str, value_bytes: int) -> None:
        """Writes a new key exactly once."""
        is_new = {"key": encoded(key), "target": "CREATE", "create_revision": 0}
        put = {"request_put": {"key": encoded(key), "value": encoded("v" * value_bytes)}}
        await self.call("kv/txn", {"compare": [is_new], "success": [put]})

    async def serve_from_leader(self) -> None:
        await self.revision()
        for self.serving in MEMBERS:
            status = await self.call("maintenance/status", {})
            if status.get("leader") == status["header"]["member_id"]:
                return
        raise RuntimeError("no member leads")

    async def restart(self, member: int) -> None:
        """Starts a member that was killed, and waits until it serves."""
        self.processes[member] = self.start(member)
        serving, self.serving = self.serving, member
        await self.revision()
        self.serving = serving

    def kill_serving(self) -> None:
        self.processes[self.serving].kill()
        self.processes[self.serving].wait()
        self.serving = (self.serving + 1) % len(MEMBERS)

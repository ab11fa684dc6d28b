"""The way from a relay to the members: directly or through one of the server's proxies, with or without TLS.

The relay is the TLS client, so that the applications are the same on every route.
"""

import asyncio
import ssl
import subprocess
from pathlib import Path

from members import ATTEMPTS, Members, free_port

ROUTES = ["direct", "gateway", "gateway+tls", "grpc-proxy", "grpc-proxy+tls"]


def make_certificates(directory: Path) -> None:
    """Writes ca.pem, and server.pem with server.key for the members and the proxy, which refuses a common name."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc"
    for options in (
        "-subj /CN=ca -out ca.pem -keyout ca.key -addext keyUsage=keyCertSign",
        "-subj /O=server -out server.pem -keyout server.key -CA ca.pem -CAkey ca.key"
        " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1",
    ):
        subprocess.run(f"{request} {options}".split(), cwd=directory, check=True, capture_output=True)


class Route:
    """A new cluster, and the proxy in front of it."""

    def __init__(self, name: str, program: Path, directory: Path) -> None:
        self.kind, self.has_tls = name.removesuffix("+tls"), name.endswith("+tls")
        self.directory = directory
        if self.has_tls:
            make_certificates(directory)
        self.members = Members(program, directory, self.has_tls)
        self.proxy: subprocess.Popen[bytes] | None = None
        self.proxy_port = 0

    async def open(self) -> None:
        await self.members.serve_from_leader()
        if self.kind == "direct":
            return

        self.start_proxy()
        for _ in range(ATTEMPTS):
            try:
                _, writer = await self.connect(is_http2=True)
                writer.close()
                return
            except OSError:
                await asyncio.sleep(0.2)
        raise RuntimeError(f"the proxy does not serve: {(self.directory / 'proxy.log').read_text()}")

    def start_proxy(self) -> None:
        self.proxy_port = free_port()
        flags = [f"--listen-addr=127.0.0.1:{self.proxy_port}", f"--endpoints={','.join(self.members.urls)}"]
        if self.kind == "grpc-proxy":
            # The proxy would otherwise connect to its default address.
            flags.append("--advertise-client-url=")
            if self.has_tls:
                flags += ["--cacert=ca.pem", "--cert=server.pem", "--key=server.key"]
                flags += ["--cert-file=server.pem", "--key-file=server.key"]
        with open(self.directory / "proxy.log", "ab") as log:
            command = [str(self.members.program), self.kind, "start", *flags]
            self.proxy = subprocess.Popen(command, cwd=self.directory, stderr=log)

    def close(self) -> None:
        if self.proxy:
            self.proxy.kill()
            self.proxy.wait()
        self.members.close()

    async def connect(self, is_http2: bool) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        context = None
        if self.has_tls:
            context = ssl.create_default_context(cafile=self.directory / "ca.pem")
            context.set_alpn_protocols(["h2" if is_http2 else "http/1.1"])
        port = self.proxy_port if self.proxy else self.members.port()
        return await asyncio.open_connection("127.0.0.1", port, ssl=context)

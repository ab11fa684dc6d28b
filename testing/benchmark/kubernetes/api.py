"""A client of kube-apiserver with the administrator's certificate."""

import http.client
import json
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

Object = dict[str, Any]

# The errors of a server that is not ready, or that ends a response early.
TRANSIENT = (OSError, ValueError, KeyError, http.client.HTTPException)

# kube-apiserver closes idle connections, so one that was unused for this long is replaced.
IDLE_SECONDS_MAX = 30


class Api:
    """Each thread has its own connection."""

    def __init__(self, pki: Path, port: int) -> None:
        self.port = port
        self.local = threading.local()
        self.tls = ssl.create_default_context(cafile=pki / "ca.crt")
        self.tls.load_cert_chain(pki / "admin.crt", pki / "admin.key")

    def call(self, method: str, path: str, body: Object | None = None) -> tuple[int, Any]:
        """Returns the status, which is 0 if there was no response, and the content."""
        content_type = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        encoded = None if body is None else json.dumps(body).encode()
        try:
            if time.time() - getattr(self.local, "used", 0) >= IDLE_SECONDS_MAX:
                self.local.connection = self.connect(timeout=70)
            self.local.used = time.time()
            self.local.connection.request(method, path, encoded, {"Content-Type": content_type})
            response = self.local.connection.getresponse()
            data = response.read()
            return response.status, json.loads(data) if data[:1] == b"{" else data.decode(errors="replace")
        except (OSError, http.client.HTTPException) as error:
            self.local.used = 0
            return 0, str(error)

    def require(self, method: str, path: str, body: Object | None = None) -> Any:
        """Returns the content. Raises ValueError if the request fails."""
        status, content = self.call(method, path, body)
        if status not in (200, 201, 202):
            raise ValueError(f"{method} {path}: {status} {str(content)[:300]}")
        return content

    def watch(self, path: str, version: str) -> Iterator[Object]:
        connection = self.connect(timeout=600)
        connection.request("GET", f"{path}?watch=1&resourceVersion={version}")
        for line in connection.getresponse():
            yield json.loads(line)

    def connect(self, timeout: float) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", self.port, context=self.tls, timeout=timeout)


def wait_until(what: str, seconds: float, check: Callable[[], object], pause: float = 0.3) -> None:
    """Repeats `check` until its result is true. Raises TimeoutError after `seconds`."""
    end, last_error = time.time() + seconds, None
    while time.time() < end:
        try:
            if check():
                return
        except TRANSIENT as error:
            last_error = error
        time.sleep(pause)
    raise TimeoutError(f"{what}: not within {seconds:.0f} s ({last_error})")

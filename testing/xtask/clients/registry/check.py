"""check.py ETCD COMMAND...: checks one of the manual's service registries against the server binary ETCD.

Each step waits for its result without a limit, so run this under `timeout`.
"""

import base64
import contextlib
import json
import socket
import subprocess
import sys
import tempfile
import time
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


@contextlib.contextmanager
def server(program: str, data_dir: str, endpoint: str) -> Iterator[None]:
    flags = [
        f"--data-dir={data_dir}",
        f"--listen-client-urls=http://{endpoint}",
        f"--advertise-client-urls=http://{endpoint}",
        "--listen-peer-urls=http://127.0.0.1:0",
        "--log-level=error",
    ]
    with running(program, *flags) as process:
        while not is_serving(endpoint):
            assert process.poll() is None, "the server has ended"
            time.sleep(0.1)
        yield


def is_serving(endpoint: str) -> bool:
    try:
        call(endpoint, "kv/range", key=b"any")
    except OSError:
        return False
    return True


def call(endpoint: str, path: str, **fields: object) -> Any:
    body = json.dumps(fields, default=lambda value: base64.b64encode(value).decode())
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with without_proxy.open(f"http://{endpoint}/v3/{path}", body.encode()) as response:
        return json.load(response)


def expect(registry: Process, addresses: str, step: str) -> None:
    print(step, flush=True)
    assert registry.stdout is not None
    assert f"instances: {addresses}\n" in registry.stdout, "the registry has ended"


def main() -> None:
    program, *command = sys.argv[1:]
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        endpoint, hidden = (f"127.0.0.1:{listener.getsockname()[1]}" for listener in (one, other))

    with tempfile.TemporaryDirectory() as data_dir, contextlib.ExitStack() as stack:
        with server(program, data_dir, endpoint):
            call(endpoint, "kv/put", key=b"services/old", value=b"old:1")
            first = stack.enter_context(running(*command, endpoint, "a", "a:1"))
            expect(first, "a:1 old:1", "an instance sees itself and an earlier one")

            with running(*command, endpoint, "b", "b:1"):
                expect(first, "a:1 b:1 old:1", "it sees a later one")
            expect(first, "a:1 old:1", "a killed instance disappears")

            lease = call(endpoint, "kv/range", key=b"services/a")["kvs"][0]["lease"]
            call(endpoint, "lease/revoke", ID=lease)
            expect(first, "old:1", "an instance loses its lease")
            expect(first, "a:1 old:1", "it registers again")

        # The registry does not know this port, so it misses the changes.
        with server(program, data_dir, hidden):
            call(hidden, "kv/deleterange", key=b"services/old")
            written = call(hidden, "kv/put", key=b"services/new", value=b"new:1")
            call(hidden, "kv/compaction", revision=written["header"]["revision"], physical=True)

        with server(program, data_dir, endpoint):
            expect(first, "a:1 new:1", "it catches up after a lost connection and a compaction")
            call(endpoint, "kv/deleterange", key=b"services/new")
            expect(first, "a:1", "it watches again")


if __name__ == "__main__":
    main()

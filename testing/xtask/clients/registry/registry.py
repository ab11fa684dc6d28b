"""A service registry: `registry.py ENDPOINT NAME ADDRESS` announces one instance, and prints all instances
whenever they change."""

import sys
import threading
import time
from collections.abc import Callable

import etcd3  # type: ignore
import grpc  # type: ignore

PREFIX = "services/"
TTL_SECONDS = 10
TIMEOUT_SECONDS = 5
PAUSE_SECONDS = 1


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit("usage: registry.py ENDPOINT NAME ADDRESS")
    endpoint, name, address = sys.argv[1:]
    host, port = endpoint.rsplit(":", 1)
    pings = [("grpc.keepalive_time_ms", 10_000)]
    client = etcd3.client(host, port, timeout=TIMEOUT_SECONDS, grpc_options=pings)

    threading.Thread(target=repeat, args=[lambda: announce(client, name, address)], daemon=True).start()
    repeat(lambda: follow(client))


def repeat(work: Callable[[], None]) -> None:
    """Starts the work again whenever it ends."""
    while True:
        try:
            work()
        except (etcd3.Etcd3Exception, grpc.RpcError) as error:
            print(f"starting again: {error!r}", file=sys.stderr)
        time.sleep(PAUSE_SECONDS)


def announce(client: etcd3.Etcd3Client, name: str, address: str) -> None:
    """Keeps this instance registered until its lease is lost."""
    lease = client.lease(TTL_SECONDS)
    client.put(PREFIX + name, address, lease=lease)

    # Renewing a lease that has ended is no error. The response has a TTL of 0.
    while any(response.TTL > 0 for response in lease.refresh()):
        time.sleep(TTL_SECONDS / 3)


def follow(client: etcd3.Etcd3Client) -> None:
    """Reads all instances, and then applies their changes until the watch fails."""
    listed = client.get_prefix_response(PREFIX)
    instances = {kv.key: kv.value for kv in listed.kvs}
    show(instances)

    responses, _cancel = client.watch_prefix_response(PREFIX, start_revision=listed.header.revision + 1)
    for response in responses:
        for event in response.events:
            if isinstance(event, etcd3.events.DeleteEvent):
                del instances[event.key]
            else:
                instances[event.key] = event.value
        show(instances)


def show(instances: dict[bytes, bytes]) -> None:
    addresses = (instances[key].decode(errors="replace") for key in sorted(instances))
    print("instances:", " ".join(addresses), flush=True)


if __name__ == "__main__":
    main()

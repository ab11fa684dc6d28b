"""Uses a cluster while a command stalls its disks, and prints what clients notice. `slow-disks` calls it.

    main.py URL,URL,URL STALLED_URL,... COMMAND...

Each member has a client that reads, and one that renews a lease. Writes go to the members in turn and do not wait for
each other. The clients use the JSON gateway, and go on for some seconds after the command has ended.
"""

import itertools
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import etcd_member

LEASE_SECONDS = 5
RENEWAL_SECONDS = 1.0
PAUSE_SECONDS = 0.05  # between two writes, and between two reads of a client
REQUEST_TIMEOUT_SECONDS = 30
SECONDS_BEFORE = 1
SECONDS_AFTER = LEASE_SECONDS + 1  # A lease that is no longer renewed has expired by then.
KEY = b"stall"

done = threading.Event()


def call(url: str, path: str, timeout: float = REQUEST_TIMEOUT_SECONDS, **fields: Any) -> dict[str, Any] | None:
    """Returns None if the request fails."""
    return etcd_member.request(url, "POST", f"/v3/{path}", fields, timeout) or None


def must(url: str, path: str, **request: Any) -> dict[str, Any]:
    return call(url, path, **request) or sys.exit(f"{url}: {path} has failed")


def longest_read(url: str) -> float:
    """A linearizable read that fails is repeated, and counts from its first attempt."""
    longest = 0.0
    while not done.wait(PAUSE_SECONDS):
        start = time.monotonic()
        while call(url, "kv/range", key=KEY) is None and not done.wait(PAUSE_SECONDS):
            pass
        longest = max(longest, time.monotonic() - start)
    return longest


def longest_time_without_write(urls: list[str]) -> float:
    acknowledged = [time.monotonic()]

    def put(url: str) -> None:
        if call(url, "kv/put", key=KEY, value=KEY) is not None:
            acknowledged.append(time.monotonic())

    for url in itertools.cycle(urls):
        if done.wait(PAUSE_SECONDS):
            break
        threading.Thread(target=put, args=[url], daemon=True).start()
    return max(later - earlier for earlier, later in itertools.pairwise(sorted([*acknowledged, time.monotonic()])))


def renew(url: str, lease: str) -> None:
    """Sends a renewal every second, whether or not the last one has had a response."""
    while not done.is_set():
        start = time.monotonic()
        call(url, "lease/keepalive", timeout=RENEWAL_SECONDS, ID=lease)
        done.wait(start + RENEWAL_SECONDS - time.monotonic())


def term(urls: list[str]) -> int:
    return max(int(must(url, "maintenance/status")["raftTerm"]) for url in urls)


def main() -> None:
    urls, stalled = sys.argv[1].split(","), sys.argv[2].split(",")
    leases = [must(url, "lease/grant", TTL=LEASE_SECONDS)["ID"] for url in urls]
    first_term = term(urls)
    with ThreadPoolExecutor(2 * len(urls) + 1) as pool:
        renewals = pool.map(renew, urls, leases)
        reads = pool.map(longest_read, urls)
        writes = pool.submit(longest_time_without_write, urls)
        try:
            time.sleep(SECONDS_BEFORE)
            subprocess.run(sys.argv[3:], check=True)
            time.sleep(SECONDS_AFTER)
            lost = sum(int(must(urls[0], "lease/timetolive", ID=lease).get("TTL", 0)) < 0 for lease in leases)
        finally:
            done.set()
    list(renewals)  # raises their exceptions
    print(f"longest time without a write, s:{writes.result():.2f}")
    waits = dict(zip(urls, reads, strict=True))
    print(f"longest read on a stalled member, s:{max(waits.pop(url) for url in stalled):.2f}")
    if waits:
        print(f"longest read on another member, s:{max(waits.values()):.2f}")
    print(f"lost leases, of {len(leases)}:{lost}")
    print(f"elections:{term(urls) - first_term}")


if __name__ == "__main__":
    main()

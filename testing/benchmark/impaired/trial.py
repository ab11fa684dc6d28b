"""Runs one fault on a new cluster. The process needs network and mount namespaces of its own.

The cluster has three members with peer TLS, and the two healthy ones always reach each other. A client of a
healthy member writes 3 kB, reads linearizably and renews a lease, each up to five times a second. The median
and the failed calls are those of the fault's last seconds, when the cluster has had time to react.
"""

import contextlib
import itertools
import math
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from etcd_member import Member, request

from link import Impairment, Link

FAULT_SECS = 30
MEASURED_SECS = 10
LEASE_SECS = 10
CALL_TIMEOUT_SECS = 5
CALL_PAUSE_SECS = 0.2
SETUP_TIMEOUT_SECS = 60
# A leader that was moved first records how it performs, and would accept a fault that it has by then.
SETTLING_SECS = 3
# A starved process stops once in this time, which is shorter than the election timeout.
STARVATION_CYCLE_SECS = 0.9
VALUE_BYTES = 3000
# Keelson syncs its log by writing with pwritev2.
SYNC_CALLS = "fsync,fdatasync,pwritev2"
ADDRESSES = FAULTY_ADDRESS, CLIENT_ADDRESS, THIRD_ADDRESS = "192.0.2.1", "192.0.2.2", "192.0.2.3"


@dataclass(frozen=True)
class Fault:
    is_leader: bool = True
    link: Impairment = field(default_factory=Impairment)
    running_share: float = 1
    sync_delay_ms: int = 0


@dataclass(frozen=True)
class Call:
    has_succeeded: bool
    start: float
    end: float


@dataclass(frozen=True)
class Outcome:
    median_write_ms: float  # infinite if no write has succeeded
    longest_gap_secs: float
    has_failed_calls: bool
    is_lease_lost: bool


def run(program: Path, fault: Fault) -> Outcome:
    link = connect_namespaces()
    with tempfile.TemporaryDirectory() as directory, cluster(program, Path(directory)) as members:
        faulty, served, third = members
        move_leader(members, faulty if fault.is_leader else third)
        time.sleep(SETTLING_SECS)
        lease = retry(served, "lease/grant", TTL=LEASE_SECS)["ID"]
        retry(served, "kv/put", key=b"leased", lease=lease)

        actions: list[Callable[[], Any]] = [
            lambda: call(served, "kv/put", key=b"written", value=os.urandom(VALUE_BYTES)),
            lambda: call(served, "kv/range", key=b"leased"),
            lambda: call(served, "lease/keepalive", ID=lease).get("result", {}).get("TTL"),
        ]
        start = time.monotonic()
        with ThreadPoolExecutor(len(actions)) as pool:
            results = pool.map(repeat, actions, itertools.repeat(start + FAULT_SECS))
            link.impairment = fault.link
            disturb_process(faulty, fault, start + FAULT_SECS)
            writes, reads, renewals = results
        is_lease_kept = "kvs" in retry(third, "kv/range", key=b"leased", serializable=True)
    return summarize(start, writes, reads + renewals, is_lease_kept)


def summarize(start: float, writes: list[Call], other_calls: list[Call], is_lease_kept: bool) -> Outcome:
    end = start + FAULT_SECS
    acknowledged = [write for write in writes if write.has_succeeded]
    latencies = [write.end - write.start for write in acknowledged if write.end > end - MEASURED_SECS]
    moments = [start, *(write.end for write in acknowledged), end]
    measured_calls = [each for each in writes + other_calls if each.end > end - MEASURED_SECS]
    return Outcome(
        median_write_ms=1000 * statistics.median(latencies) if latencies else math.inf,
        longest_gap_secs=max(later - earlier for earlier, later in itertools.pairwise(moments)),
        has_failed_calls=not all(each.has_succeeded for each in measured_calls),
        is_lease_lost=not is_lease_kept,
    )


def connect_namespaces() -> Link:
    """Creates the faulty member's network namespace, and a link to it."""
    link = Link("near", "far")
    for command in (
        "mount -t tmpfs none /run",
        "ip netns add faulty",
        "ip link set far netns faulty",
        f"ip -n faulty address add {FAULTY_ADDRESS}/24 dev far",
        f"ip address add {CLIENT_ADDRESS}/24 dev near",
        f"ip address add {THIRD_ADDRESS}/24 dev near",
        # The link carries only IPv4, and a device without an IPv6 address sends no packets of its own.
        "ip link set near addrgenmode none",
        "ip -n faulty link set far addrgenmode none",
        "ip link set near up",
        "ip link set lo up",
        "ip -n faulty link set far up",
        "ip -n faulty link set lo up",
    ):
        subprocess.run(command.split(), check=True)
    return link


@contextlib.contextmanager
def cluster(program: Path, directory: Path) -> Iterator[list[Member]]:
    peer_urls = {address: f"https://{address}:2380" for address in ADDRESSES}
    # The link tells the healthy members apart by their source addresses.
    flags = ["--peer-auto-tls", "--feature-gates=SetMemberLocalAddr=true"]
    members = [
        Member(program, directory, name, f"http://{name}:2379", peer_urls, *flags) for name in ADDRESSES
    ]
    try:
        members[0].spawn(["ip", "netns", "exec", "faulty", *members[0].command()])
        for member in members[1:]:
            member.start()
        for member in members:
            retry(member, "kv/put", key=b"ready")
        yield members
    finally:
        for member in members:
            member.kill()


def move_leader(members: list[Member], target: Member) -> None:
    target_id = retry(target, "maintenance/status")["header"]["member_id"]
    for _ in attempts("the leader did not move"):
        for member in members:
            call(member, "maintenance/transfer-leadership", targetID=target_id)
        if target.is_leader():
            return


def disturb_process(member: Member, fault: Fault, end: float) -> None:
    if fault.sync_delay_ms:
        injection = f"inject={SYNC_CALLS}:delay_enter={fault.sync_delay_ms}ms"
        strace = f"strace -f -qq -o /dev/null -e trace={SYNC_CALLS} -e {injection} -p {member.pid}"
        # The status of `timeout` shows that strace has run for the whole time.
        if subprocess.run(["timeout", str(FAULT_SECS), *strace.split()], check=False).returncode != 124:
            raise RuntimeError("strace did not delay the syncs")
    while fault.running_share < 1 and time.monotonic() < end:
        member.freeze()
        time.sleep(STARVATION_CYCLE_SECS * (1 - fault.running_share))
        member.thaw()
        time.sleep(STARVATION_CYCLE_SECS * fault.running_share)


def repeat(action: Callable[[], Any], end: float) -> list[Call]:
    calls = []
    while (start := time.monotonic()) < end:
        calls.append(Call(bool(action()), start, time.monotonic()))
        time.sleep(CALL_PAUSE_SECS)
    return calls


def call(member: Member, path: str, **fields: object) -> Any:
    return request(member.url, "POST", f"/v3/{path}", fields, CALL_TIMEOUT_SECS)


def retry(member: Member, path: str, **fields: object) -> Any:
    responses = (call(member, path, **fields) for _ in attempts(f"{member.name} did not serve {path}"))
    return next(filter(None, responses))


def attempts(failure: str) -> Iterator[None]:
    deadline = time.monotonic() + SETUP_TIMEOUT_SECS
    while time.monotonic() < deadline:
        yield
        time.sleep(CALL_PAUSE_SECS)
    raise TimeoutError(failure)

"""main.py OURS THEIRS NAME=COMMAND...: client libraries on a bad day, with our server and with etcd's.

Each command starts an application of one library. It gets the port of a relay and a task, and prints what it sees:

    PORT watch REVISION   "ready", then "event REVISION BYTES" for each change of the prefix events/ from that revision
                          on, or "compacted". It leaves resuming to its library, if that can do it.
    PORT lock NAME        "ready", then "locked" when it has the lock, whose lease of 15 seconds it keeps alive.
    PORT churn COUNT      "done" after it has opened and closed that many watchers, and has written a key.
    PORT write PORT2      logs in as root, and prints "written" or "failed" for one put after another, each with a
                          timeout of 3 seconds. A library that accepts several endpoints also gets PORT2, a voter's.

The exit status is 1 if a library fails with our server where it passes with etcd's.
BAD_DAY selects scenarios by name, and BAD_DAY_ROUTES selects routes, as in "direct,gateway+tls".
"""

import asyncio
import contextlib
import os
import shlex
import sys
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path

from members import MEMBERS, TOKEN_TTL_SECS, prefix_range
from relay import Relay
from route import ROUTES, Route

LEASE_SECS = 15
CLOSED_WATCHERS = 20_000
# The time for an application to start, to receive its missing events, or to open more watchers.
TIMEOUT_SECS = 60
# Fewer bytes in that time are only pings.
PROGRESS_BYTES = 1000
# An application has recovered after this many writes in a row. With fewer, one that picks endpoints at random could
# pass by luck.
STEADY_WRITES = 20
# The time in which a load balancer notices a frozen member.
HEALTH_CHECK_SECS = 10
# The gRPC proxy has no JSON gateway.
JSON_LIBRARIES = {"etcd3gw"}


class Application:
    """A process that uses one library, through a relay of its own."""

    def __init__(self, library: str, command: str, route: Route) -> None:
        self.library, self.command = library, command
        self.relay = Relay(route)
        self.lines: list[str] = []

    async def start(self, *task: object) -> None:
        await self.relay.open()
        words = [*shlex.split(self.command), str(self.relay.port), *map(str, task)]
        errors = None if os.environ.get("BAD_DAY_VERBOSE") else asyncio.subprocess.DEVNULL
        self.process = await asyncio.create_subprocess_exec(
            *words, stdout=asyncio.subprocess.PIPE, stderr=errors, start_new_session=True
        )
        self.reader = asyncio.create_task(self.read())

    async def read(self) -> None:
        assert self.process.stdout
        async for line in self.process.stdout:
            self.lines.append(line.decode().strip())

    async def prints(self, *lines: str) -> bool:
        """Waits for one of the lines."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_SECS):
                while not self.reader.done() and not set(lines) & set(self.lines):
                    await asyncio.sleep(0.05)
        return bool(set(lines) & set(self.lines))

    async def check_writes(self) -> str | None:
        """Waits until the writes succeed steadily. Returns the fault if they don't."""
        self.lines.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_SECS):
                while self.lines[-STEADY_WRITES:] != ["written"] * STEADY_WRITES:
                    await asyncio.sleep(0.2)
                return None
        return f"{self.lines.count('failed')} of {len(self.lines)} writes failed" if self.lines else "it hangs or ends"

    async def end(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            self.process.kill()
        await self.process.wait()
        self.relay.close()


# The fault of each library, or None.
Faults = dict[str, str | None]


class Day:
    """One scenario: a new cluster, and applications of all libraries."""

    def __init__(self, route: Route, commands: dict[str, str]) -> None:
        self.route, self.members, self.commands = route, route.members, commands
        self.applications: list[Application] = []
        self.keys = 0

    async def start(self, task: Callable[[str], list[object]], cut_after_bytes: int | None = None) -> list[Application]:
        started = [Application(library, command, self.route) for library, command in self.commands.items()]
        for application in started:
            application.relay.resume(cut_after_bytes)
            await application.start(*task(application.library))
        self.applications += started
        return started

    async def watch(self) -> None:
        start = await self.members.revision() + 1
        for application in await self.start(lambda _: ["watch", start]):
            await application.prints("ready")

    async def write(self, count: int, value_bytes: int) -> None:
        for _ in range(count):
            self.keys += 1
            await self.members.create(f"events/{self.keys}", value_bytes)

    async def start_writers(self) -> None:
        """Turns authentication on, and starts applications that log in and keep writing."""
        await self.members.enable_auth()
        other_port = self.members.port(self.members.next_member())
        await self.start(lambda _: ["write", other_port])
        faults = await self.check_writes()
        if any(faults.values()):
            raise RuntimeError(f"writes fail before any fault: {faults}")

    async def check_writes(self) -> Faults:
        faults = await asyncio.gather(*map(Application.check_writes, self.applications))
        return dict(zip(self.commands, faults, strict=True))

    def relays(self, action: Callable[[Relay], None]) -> None:
        for application in self.applications:
            action(application.relay)

    async def check_events(self, may_be_compacted: bool = False, needs_cut: bool = True) -> Faults:
        """Each application has to see each event once and in order, or learn that it cannot."""
        await self.write(1, 1)
        keys = (await self.members.call("kv/range", prefix_range("events/")))["kvs"]
        keys.sort(key=lambda kv: int(kv["mod_revision"]))
        expected = [f"event {kv['mod_revision']} {len(kv['value'].rstrip('=')) * 3 // 4}" for kv in keys]

        async def check(application: Application) -> str | None:
            await application.prints(expected[-1], "compacted")
            seen = [line for line in application.lines if line.startswith("event ")]
            is_told = may_be_compacted and "compacted" in application.lines
            if seen == (expected[: len(seen)] if is_told else expected):
                return None if application.relay.cuts or not needs_cut else "its connection was never cut"
            return f"{len(set(expected) - set(seen))} of {len(expected)} events missing, {len(seen)} seen"

        faults = await asyncio.gather(*map(check, self.applications))
        return dict(zip(self.commands, faults, strict=True))


async def stall_and_cut(day: Day, count: int, value_bytes: int) -> Faults:
    await day.watch()
    day.relays(Relay.stall)
    await day.write(count, value_bytes)
    day.relays(lambda relay: relay.resume(cut_after_bytes=count * value_bytes // 2))
    return await day.check_events()


async def broken_delivery(day: Day) -> Faults:
    return await stall_and_cut(day, 300, 4000)


async def large_values(day: Day) -> Faults:
    return await stall_and_cut(day, 6, 1_000_000)


async def cut_backlog(day: Day, after_bytes: int) -> Faults:
    start = await day.members.revision() + 1
    await day.write(200, 1500)
    await day.start(lambda _: ["watch", start], cut_after_bytes=after_bytes)
    return await day.check_events()


async def broken_catching_up(day: Day) -> Faults:
    return await cut_backlog(day, 150_000)


async def cut_after_creation(day: Day) -> Faults:
    """The first response with events is incomplete, so the last header is that of the watcher's creation."""
    return await cut_backlog(day, 20_000)


async def killed_leader(day: Day) -> Faults:
    await day.watch()
    await day.write(50, 4000)
    day.members.kill_serving()
    day.relays(Relay.cut)
    await day.write(50, 4000)
    return await day.check_events()


async def rolling_restart(day: Day) -> Faults:
    """The relays cut nothing, so a proxy has to pass on the loss of its member, or to replace it."""
    await day.watch()
    for _ in MEMBERS:
        member = day.members.serving
        day.members.kill_serving()
        await day.write(20, 4000)
        await day.members.restart(member)
    return await day.check_events(needs_cut=False)


async def compaction(day: Day) -> Faults:
    await day.watch()
    await day.write(5, 10)
    day.relays(Relay.stall)
    day.relays(Relay.cut)
    await day.write(20, 10)
    await day.members.call("kv/compaction", {"revision": await day.members.revision()})
    day.relays(Relay.resume)
    return await day.check_events(may_be_compacted=True)


async def lease_and_lock(day: Day) -> Faults:
    holders = await day.start(lambda library: ["lock", library])
    for holder in holders:
        await holder.prints("locked")
    leases = (await day.members.call("lease/leases", {}))["leases"]
    waiters = await day.start(lambda library: ["lock", library])
    for waiter in waiters:
        await waiter.prints("ready")
    day.relays(Relay.stall)
    await asyncio.sleep(2)
    day.relays(Relay.cut)
    day.relays(Relay.resume)
    await asyncio.sleep(LEASE_SECS / 2)
    day.members.kill_serving()
    await asyncio.sleep(2 * LEASE_SECS)
    left = (await day.members.call("lease/leases", {})).get("leases", [])
    # This count only explains a second holder: a waiter gets the lock when the holder's lease expires.
    expired = sum(lease not in left for lease in leases)

    async def check(holder: Application, waiter: Application) -> str | None:
        if "locked" not in holder.lines:
            return "it never got the lock"
        if "locked" in waiter.lines:
            return f"two holders; {expired} leases have expired"
        await holder.end()
        return None if await waiter.prints("locked") else "the lock was not passed on"

    problems = await asyncio.gather(*map(check, holders, waiters, strict=True))
    return dict(zip(day.commands, problems, strict=True))


async def closed_watchers(day: Day) -> Faults:
    async def check(application: Application) -> str | None:
        received = 0
        while not await application.prints("done"):
            if application.relay.received_bytes < received + PROGRESS_BYTES:
                return "it hangs or fails"
            received = application.relay.received_bytes
        return None

    applications = await day.start(lambda _: ["churn", CLOSED_WATCHERS])
    return dict(zip(day.commands, await asyncio.gather(*map(check, applications)), strict=True))


async def frozen_member(day: Day) -> Faults:
    """The relays act as a load balancer, and move the clients to a member where an unused token has expired."""
    await day.start_writers()
    await asyncio.sleep(TOKEN_TTL_SECS + 2)
    day.members.freeze_serving()
    await asyncio.sleep(HEALTH_CHECK_SECS)
    day.relays(Relay.cut)
    return await day.check_writes()


async def learner(day: Day) -> Faults:
    """Each client's next connection leads to a learner, and its later ones to a voter."""
    port = await day.members.add_learner()
    await day.start_writers()
    day.relays(lambda relay: relay.divert_once(port))
    # A client with two endpoints may write through the other one while it reconnects.
    await asyncio.sleep(HEALTH_CHECK_SECS)
    faults = await day.check_writes()
    for application in day.applications:
        if application.relay.next_port:
            print(f"note    learner, {application.library}: it did not connect to the learner", flush=True)
    return faults


async def restore(day: Day) -> Faults:
    """A token names a log index. The writes put that index beyond the log of the restored cluster."""
    await day.write(1000, 1)
    await day.start_writers()
    await day.members.save_and_restore()
    return await day.check_writes()


Scenario = Callable[[Day], Awaitable[Faults]]
# These decide which member a client reaches, so they run only on the direct route.
PASSWORD_SCENARIOS: list[Scenario] = [frozen_member, learner, restore]
SCENARIOS: list[Scenario] = [
    broken_delivery,
    large_values,
    broken_catching_up,
    cut_after_creation,
    killed_leader,
    rolling_restart,
    compaction,
    lease_and_lock,
    closed_watchers,
]


async def run(scenario: Scenario, route_name: str, program: Path, commands: dict[str, str]) -> Faults:
    with (
        tempfile.TemporaryDirectory() as directory,
        contextlib.closing(Route(route_name, program.resolve(), Path(directory))) as route,
    ):
        day = Day(route, commands)
        try:
            await route.open()
            return await scenario(day)
        finally:
            for application in day.applications:
                await application.end()


async def compare(scenario: Scenario, route: str, ours: Path, theirs: Path, commands: dict[str, str]) -> list[str]:
    """Prints and returns a verdict for each library."""
    if route.startswith("grpc-proxy"):
        commands = {library: command for library, command in commands.items() if library not in JSON_LIBRARIES}
    faults = await run(scenario, route, ours, commands)
    suspects = {library: command for library, command in commands.items() if faults[library]}
    their_faults = await run(scenario, route, theirs, suspects) if suspects else {}

    verdicts = []
    for library, fault in faults.items():
        their_fault = their_faults.get(library)
        verdict = "ok" if not fault else "both" if their_fault else "FAILED"
        details = (f"; ours: {fault}" if fault else "") + (f"; etcd: {their_fault}" if their_fault else "")
        print(f"{verdict:8}{route}, {scenario.__name__}, {library}{details}", flush=True)
        verdicts.append(verdict)
    return verdicts


async def main() -> int:
    ours, theirs, *libraries = sys.argv[1:]
    commands = dict(library.split("=", 1) for library in libraries)
    routes = os.environ.get("BAD_DAY_ROUTES", ",".join(ROUTES)).split(",")
    if not set(routes) <= set(ROUTES):
        sys.exit(f"BAD_DAY_ROUTES takes some of {','.join(ROUTES)}")

    verdicts: list[str] = []
    for route in routes:
        scenarios = SCENARIOS + PASSWORD_SCENARIOS if route == "direct" else SCENARIOS
        for scenario in scenarios:
            if scenario.__name__ in os.environ.get("BAD_DAY", scenario.__name__):
                verdicts += await compare(scenario, route, Path(ours), Path(theirs), commands)
    print(
        f"result: Of {len(verdicts)} cases with a failure, {verdicts.count('ok')} passed,"
        f" {verdicts.count('both')} failed with etcd too, and {verdicts.count('FAILED')} only with Keelson."
    )
    return int("FAILED" in verdicts)


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))

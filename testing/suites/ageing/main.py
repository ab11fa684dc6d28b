"""Runs members for 81 simulated years without a restart, and checks them at the ages where counters overflow.

The clock jumps towards each milestone, and then passes it in steps of 10 seconds. This ages the clocks, but
not the counts of requests. The soak test and the trial `raft_indexes_and_terms_pass_32_bits` cover those.
"""

import argparse
import contextlib
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from pathlib import Path

from checks import Checks, TokenLife
from clock import DAY, YEAR, Clock
from load import STEP_SECS, Load
from rig import Rig

# The compactor counts its own wake-ups, so it can take 20 jumps to compact a revision. The jumps towards two
# milestones must be more than that.
JUMPS_MIN = 15
STEPS_PER_JUMP = 3
# The last jump ends this many steps before a milestone.
STEPS_BEFORE = 6
# The real time after which a run counts as hung.
LIMIT_SECS_PER_JUMP = 180


def milestones(started: int) -> list[tuple[int, str]]:
    times = {
        "2^31 milliseconds of uptime": started + 2**31 // 1000,
        "2^32 milliseconds of uptime": started + 2**32 // 1000,
        "the certificates of auto TLS have expired": started + 400 * DAY,
        "2^31 seconds since 1970": 2**31,
        "2^31 seconds of uptime": started + 2**31,
        "2^32 seconds since 1970": 2**32,
        "81 years of uptime": started + 81 * YEAR,
    }
    return sorted((second, name) for name, second in times.items() if second > started)


class Run:
    def __init__(self, rig: Rig) -> None:
        self.rig = rig
        self.load = Load(rig)
        self.checks = Checks(rig, self.load)
        # The revision at which the approach to each milestone began.
        self.revisions: list[int] = []
        self.passed = 0
        self.failed = 0

    def judge(self, name: str, check: Callable[[], None]) -> None:
        try:
            check()
            self.passed += 1
        except Exception as error:
            print(f"  FAILED {name.replace('_', ' ')}: {error!r}", flush=True)
            self.failed += 1

    def steps(self, count: int) -> None:
        for _ in range(count):
            self.load.step()

    def approach(self, milestone: int, jumps: int) -> None:
        begin, end = int(self.rig.clock.now()), milestone - STEPS_BEFORE * STEP_SECS
        self.revisions.append(self.load.writes[-1].revision)
        for jump in range(1, jumps):
            self.load.jump_to(begin + (end - begin) * jump // jumps)
            self.steps(STEPS_PER_JUMP)
            self.load.sample_long_leases()
        if len(self.revisions) > 1:
            self.judge("history is compacted", lambda: self.checks.history_is_compacted(self.revisions[-2]))
        self.load.jump_to(end)

    def pass_and_check(self) -> None:
        """Tokens are issued 40 seconds before the milestone, and used 20 and 140 seconds after it."""
        self.steps(STEPS_BEFORE - 4)
        simple, jwt = TokenLife(self.rig, self.rig.cluster[0]), TokenLife(self.rig, self.rig.jwt_node)
        self.steps(6)
        simple.use()
        jwt.use()
        # Each use renews a simple token, so this is longer than the whole life of a token.
        self.steps(12)

        self.judge("simple token ends on time", simple.check)
        self.judge("JWT ends on time", jwt.check)
        for check in self.checks.all():
            self.judge(check.__name__, check)

    def renew_certificates(self) -> None:
        """Follows the advice of `doctor`. This also shows that the members can read their old data."""
        self.checks.certificates_created = self.rig.clock.now()
        for node in self.rig.nodes:
            node.stop()
            shutil.rmtree(Path(node.data) / "fixtures/client")
            node.start()
            node.wait_until_serving()

        self.checks.term = self.checks.status()["raftTerm"]
        self.load.connect()
        self.load.open_watches()

    def age(self, jumps: int) -> None:
        """Stops at the first milestone with a failure, because later failures would follow from it."""
        for second, name in milestones(int(self.rig.started)):
            print(f"day {(second - self.rig.started) / DAY:.1f}: {name}", flush=True)
            self.approach(second, jumps)
            self.pass_and_check()
            if self.failed:
                return
            figures = self.checks.figures()
            print("  " + ", ".join(f"{name}: {value}" for name, value in figures.items()), flush=True)
            if self.checks.figures_after_a_year:
                self.judge("nothing grows", self.checks.nothing_grows)
            elif self.rig.age() > YEAR:
                self.checks.figures_after_a_year = figures

        print("a rolling restart with new certificates", flush=True)
        self.renew_certificates()
        self.pass_and_check()


def main() -> int:
    parser = argparse.ArgumentParser(prog="cargo xtask ageing", description=__doc__)
    parser.add_argument("--work", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--jumps", type=int, default=JUMPS_MIN, help="the jumps between two milestones")
    parser.add_argument("folder", type=Path, nargs="?", help="the programs; by default target/debug")
    options = parser.parse_args()
    programs = (options.folder or options.work / "../debug").resolve()
    if options.jumps < JUMPS_MIN:
        parser.error(f"--jumps must be at least {JUMPS_MIN}")
    if missing := [name for name in ("etcd", "etcdctl", "etcdutl") if not (programs / name).is_file()]:
        parser.error(f"{programs} lacks {', '.join(missing)}; run `cargo build`, or name another folder")

    limit_secs = options.jumps * LIMIT_SECS_PER_JUMP
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"FAILED: the run has not ended after {limit_secs} s"))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("the run was stopped"))
    signal.alarm(limit_secs)
    began = time.monotonic()
    directory = Path(tempfile.mkdtemp(prefix="run-", dir=options.work))
    print(f"The files of this run are in {directory}, and stay there if it fails.", flush=True)

    with contextlib.ExitStack() as cleanup:
        run = Run(Rig(programs, Clock(options.work / "clock.so", directory), directory, cleanup))
        try:
            run.age(options.jumps)
        except Exception:
            print(f"  FAILED on day {run.rig.age() / DAY:.1f}: {traceback.format_exc()}", flush=True)
            run.failed += 1

    print(
        f"result: {run.passed} checks passed and {run.failed} failed"
        f" in {run.rig.age() / YEAR:.1f} simulated years, with {len(run.load.writes)} writes."
    )
    print(f"The run took {time.monotonic() - began:.0f} s.")
    if run.failed:
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())

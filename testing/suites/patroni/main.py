"""Checks that PostgreSQL under Patroni keeps its primary during faults, and prints the manual's tables.

The first directory of programs is under test, and further ones are for comparison. The exit status is 1 if a
database fails on the first, or if any trial has no result.
"""

import argparse
import collections
import dataclasses
import itertools
import json
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from database import PACKAGES, RELEASES, Outcome, make_initial_data
from members import server_name
from scenarios import SCENARIOS
from trial import SETUP_FAILED_STATUS

LOGINS = {"password": "With a password", "open": "Without authentication"}
# An overloaded machine would be a fault of its own. So trials start one after another, and beyond the first
# few, only while this share of the CPU time is idle.
START_INTERVAL_SECS = 3
CONCURRENT_TRIALS_MIN = 3
IDLE_SHARE_MIN = 0.25
# Only a trial that could not aim its fault is repeated. An outcome is never discarded.
SETUP_ATTEMPTS = 3
TRIAL_TIMEOUT_SECS = 900


@dataclasses.dataclass
class Trial:
    scenario: str
    login: str
    programs: Path
    logs: Path
    # The Patroni release and the outcome of each database. It stays empty if the trial breaks.
    outcomes: list[tuple[str, str]] = dataclasses.field(default_factory=list)

    def run(self, initial_data: Path) -> None:
        command: list[str | Path] = [
            *("timeout", "--foreground", "--signal=KILL", str(TRIAL_TIMEOUT_SECS)),
            *("unshare", "--net", "--ipc", "--pid", "--mount-proc", "--kill-child"),
            *(sys.executable, "-B", Path(__file__).with_name("trial.py")),
            *(self.scenario, self.programs, self.login, initial_data, self.logs),
        ]
        self.logs.mkdir()
        for _ in range(SETUP_ATTEMPTS):
            with open(self.logs / "trial.log", "a") as log:
                status = subprocess.call(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            if status != SETUP_FAILED_STATUS:
                break

        if status == 0:
            self.outcomes = json.loads((self.logs / "outcomes.json").read_text())
            summary = ", ".join(f"{release} {outcome}" for release, outcome in self.outcomes)
        else:
            summary = "NO RESULT\n" + (self.logs / "trial.log").read_text()[-600:]
        print(f"{self.logs.name}, {server_name(self.programs)}: {summary}", file=sys.stderr)

    def has_passed(self) -> bool:
        is_kept = all(outcome == Outcome.KEPT for _, outcome in self.outcomes)
        return is_kept or SCENARIOS[self.scenario].may_fail


def measure_idle_share() -> float:
    def idle_secs() -> float:
        return float(Path("/proc/uptime").read_text().split()[1])

    before = idle_secs()
    time.sleep(START_INTERVAL_SECS)
    return (idle_secs() - before) / START_INTERVAL_SECS / (os.cpu_count() or 1)


def run_all(trials: list[Trial], initial_data: Path, jobs: int) -> None:
    started: list[Future[None]] = []
    with ThreadPoolExecutor(jobs) as pool:
        while len(started) < len(trials):
            has_idle_time = measure_idle_share() >= IDLE_SHARE_MIN
            running = sum(not future.done() for future in started)
            if running < jobs and (has_idle_time or running < CONCURRENT_TRIALS_MIN):
                started.append(pool.submit(trials[len(started)].run, initial_data))
    for future in started:
        future.result()


def cell(trials: list[Trial], release: str) -> str:
    """Says how many databases have kept their primary, and what has happened to the others."""
    outcomes = [outcome for trial in trials for tested, outcome in trial.outcomes if tested == release]
    if not outcomes:
        return "not run" if any(trial.outcomes for trial in trials) else "no result"
    kept = f"{outcomes.count(Outcome.KEPT)}/{len(outcomes)}"
    failures = sorted(set(outcomes) - {Outcome.KEPT})
    return f"**{kept}** ({', '.join(failures)})" if failures else kept


def print_table(title: str, servers: list[Path], trials: list[Trial]) -> None:
    columns = list(itertools.product(servers, RELEASES))
    headings = [f"{server_name(programs)}, Patroni {release}" for programs, release in columns]
    print(f"\n| {title} | {' | '.join(headings)} |")
    print("|---" * (len(columns) + 1) + "|")

    groups = collections.defaultdict(list)
    for trial in trials:
        groups[trial.scenario, trial.programs].append(trial)
    for scenario in dict.fromkeys(trial.scenario for trial in trials):
        cells = [cell(groups[scenario, programs], release) for programs, release in columns]
        mode = " (in failsafe mode)" if SCENARIOS[scenario].needs_failsafe_mode else ""
        print(f"| {SCENARIOS[scenario].title}{mode} | {' | '.join(cells)} |")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo xtask patroni failover", description=__doc__)
    parser.add_argument("programs", nargs="+", type=Path, help="a directory with etcd, etcdctl and etcdutl")
    parser.add_argument("--scenarios", default=",".join(SCENARIOS), help="some of: " + ", ".join(SCENARIOS))
    parser.add_argument("--login", choices=LOGINS, help="test only with, or only without, authentication")
    parser.add_argument("--rounds", type=int, default=1, help="how often to run each trial (default: 1)")
    parser.add_argument("--jobs", type=int, default=28, help="the most trials at once (default: 28)")
    arguments = parser.parse_args()

    arguments.scenarios = arguments.scenarios.split(",")
    for name in arguments.scenarios:
        if name not in SCENARIOS:
            parser.error(f"there is no scenario {name!r}; --help lists them")
    for directory, program in itertools.product(arguments.programs, ["etcd", "etcdctl", "etcdutl"]):
        if not (directory / program).is_file():
            parser.error(f"{directory} lacks {program}")
    if arguments.rounds < 1 or arguments.jobs < 1:
        parser.error("--rounds and --jobs must be at least 1")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    servers = [directory.resolve() for directory in arguments.programs]
    logins = [arguments.login] if arguments.login else list(LOGINS)
    logs = Path(tempfile.mkdtemp(prefix="logs-", dir=PACKAGES))

    trials: list[Trial] = []
    for login, scenario, programs in itertools.product(
        logins, arguments.scenarios, servers * arguments.rounds
    ):
        if SCENARIOS[scenario].needs_keelson and not server_name(programs).startswith("Keelson"):
            continue
        if login == "password" or not SCENARIOS[scenario].needs_password:
            trials.append(Trial(scenario, login, programs, logs / f"{len(trials)}-{scenario}-{login}"))
    if not trials:
        sys.exit("these scenarios need --login=password, or Keelson")
    print(f"Running {len(trials)} trials. Their logs are in {logs}.", file=sys.stderr)

    with tempfile.TemporaryDirectory(dir=logs) as directory:
        initial_data = Path(directory)
        make_initial_data(initial_data)
        run_all(trials, initial_data, arguments.jobs)

    for login in logins:
        print_table(LOGINS[login], servers, [trial for trial in trials if trial.login == login])
    is_complete = all(trial.outcomes for trial in trials)
    ours = [trial for trial in trials if trial.programs == servers[0]]
    has_passed = all(trial.has_passed() for trial in ours)
    outcomes = collections.Counter(outcome for trial in ours for _, outcome in trial.outcomes)
    primaries = ", ".join(f"{count} {outcome}" for outcome, count in outcomes.items())
    print(
        f"result: {sum(trial.has_passed() for trial in ours if trial.outcomes)} of {len(ours)} trials passed,"
        f" with Patroni {', '.join(RELEASES)}. Primaries: {primaries}."
    )
    return 0 if is_complete and has_passed else 1


if __name__ == "__main__":
    sys.exit(main())

"""Causes real faults under a real Prometheus, and checks the alerts.

A scenario has one fault, and follows its runbook. An episode has random events, and is judged by the oracle.
Each runs in namespaces of its own, so several can run at once.
"""

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import oracle
from events import EVENTS
from rig import Programs, Rig
from routing import chart_alerts_reach_their_namespace
from scenarios import SCENARIOS

ALL_SCENARIOS = {**SCENARIOS, "chart_routing": chart_alerts_reach_their_namespace}
EPISODE = "episode-"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keep", type=Path, required=True, help="the directory for the logs of failures")
    parser.add_argument("--programs", type=Path, required=True, help="the directory with Keelson's programs")
    parser.add_argument("--etcd", type=Path, required=True, help="the directory with etcd's programs")
    parser.add_argument("--previous", type=Path, help="the programs from which the rolling upgrade starts")
    parser.add_argument("--compare", type=Path, help="other rules, for which the oracle also prints figures")
    parser.add_argument("--jobs", type=int, default=8, help="how many scenarios and episodes run at once")
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    names = f"any of {', '.join(ALL_SCENARIOS)}, {EPISODE}SEED, or oracle for KEELSON_ROUNDS episodes"
    parser.add_argument("names", nargs="*", help=f"{names}; by default all")
    options = parser.parse_args()

    first_seed = int(os.environ.get("KEELSON_SEED", 0))
    seeds = range(first_seed, first_seed + int(os.environ.get("KEELSON_ROUNDS", len(EVENTS))))
    options.names = options.names or [*ALL_SCENARIOS, "oracle"]
    if "oracle" in options.names:
        options.names.remove("oracle")
        options.names += [f"{EPISODE}{seed}" for seed in seeds]
    for name in options.names:
        is_episode = name.startswith(EPISODE) and name.removeprefix(EPISODE).isdigit()
        if not is_episode and name not in ALL_SCENARIOS:
            parser.error(f"no such scenario: {name}")
    return options


def run_here(name: str, options: argparse.Namespace) -> int:
    programs = Programs(options.programs, options.previous or options.programs, options.etcd)
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as cleanup:
        try:
            rig = Rig(programs, Path(directory), cleanup)
            if name in ALL_SCENARIOS:
                ALL_SCENARIOS[name](rig)
            else:
                oracle.run_episode(rig, int(name.removeprefix(EPISODE)), options.compare)
            print(f"ok {name}: fired {sorted(rig.prometheus.fired())}")
            return 0
        except Exception:
            kept = options.keep / name
            kept.mkdir(exist_ok=True)
            for log in Path(directory).glob("*.log"):
                shutil.copy(log, kept)
            print(f"FAILED {name}; the logs are in {kept}\n{traceback.format_exc()}")
            return 1


def run_in_namespaces(name: str) -> subprocess.CompletedProcess[str]:
    unshare = ["unshare", "-nm", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    command = [*unshare, sys.executable, "-B", *sys.argv, f"--inside={name}"]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    print(done.stdout, end="", flush=True)
    return done


def main() -> int:
    options = parse_options()
    if options.inside:
        return run_here(options.inside, options)

    with ThreadPoolExecutor(options.jobs) as pool:
        results = list(pool.map(run_in_namespaces, options.names))
    oracle.print_totals([line for result in results for line in result.stdout.splitlines()])
    passed = sum(result.returncode == 0 for result in results)
    print(f"result: {passed} of {len(results)} scenarios and episodes passed.")
    return 0 if passed == len(results) else 1


if __name__ == "__main__":
    sys.exit(main())

"""Prints the table of testing/benchmark/slow-members, and starts itself again for each run."""

import dataclasses
import json
import math
import os
import re
import statistics
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import trial
from link import Impairment
from trial import Fault, Outcome

CLUSTERS_AT_ONCE = 6
DEFAULT_ROUNDS = 3
# If this variable is set, it names the fault that the process runs.
FAULT_VARIABLE = "KEELSON_TRIAL_FAULT"

FAULTS = {
    "none": Fault(),
    **{
        f"leader: {ms} ms delay": Fault(link=Impairment(delay_secs=ms / 1000))
        for ms in (10, 50, 150, 300, 450)
    },
    **{
        f"leader: {part} % packet loss": Fault(link=Impairment(lost_share=part / 100)) for part in (5, 20, 40)
    },
    "leader: 1 Mbit/s": Fault(link=Impairment(bits_per_second=1_000_000)),
    "leader: 200 kbit/s": Fault(link=Impairment(bits_per_second=200_000)),
    "leader: wrong MTU": Fault(link=Impairment(packet_bytes_max=1400)),
    **{f"leader: runs {part} % of the time": Fault(running_share=part / 100) for part in (20, 3)},
    **{f"leader: {ms:,} ms per disk sync": Fault(sync_delay_ms=ms) for ms in (100, 1000)},
    "leader: cannot reach the client's member": Fault(
        link=Impairment(unreachable_address=trial.CLIENT_ADDRESS)
    ),
    "follower: 450 ms delay": Fault(is_leader=False, link=Impairment(delay_secs=0.45)),
    "follower: 40 % packet loss": Fault(is_leader=False, link=Impairment(lost_share=0.4)),
    "follower: wrong MTU": Fault(is_leader=False, link=Impairment(packet_bytes_max=1400)),
    "follower: runs 3 % of the time": Fault(is_leader=False, running_share=0.03),
    "follower: 1,000 ms per disk sync": Fault(is_leader=False, sync_delay_ms=1000),
}


def measure(title: str, program: Path) -> Outcome:
    command = ["unshare", "--net", "--mount", sys.executable, "-B", __file__, str(program)]
    variables = {**os.environ, FAULT_VARIABLE: title}
    return Outcome(**json.loads(subprocess.check_output(command, env=variables)))


def describe(outcomes: list[Outcome]) -> str:
    """Returns two cells of the table. A failure is mentioned even if only one run had it."""
    write_ms = statistics.median(each.median_write_ms for each in outcomes)
    parts = [f"{write_ms:,.0f} ms" if math.isfinite(write_ms) else "no writes"]
    failures = {
        "calls fail": sum(each.has_failed_calls for each in outcomes),
        "lease lost": sum(each.is_lease_lost for each in outcomes),
    }
    for name, count in failures.items():
        if count:
            parts.append(name if count == len(outcomes) else f"{name} in {count} of {len(outcomes)}")
    return f"{', '.join(parts)} | {statistics.median(each.longest_gap_secs for each in outcomes):.1f} s"


def print_table(arguments: list[str]) -> None:
    if not arguments:
        sys.exit("usage: slow-members [NAME=]DIRECTORY...")
    programs = [Path(argument.split("=", 1)[-1], "etcd").absolute() for argument in arguments]
    for program in programs:
        if not os.access(program, os.X_OK):
            sys.exit(f"slow-members: {program} is not a program")

    round_count = int(os.environ.get("ROUNDS", DEFAULT_ROUNDS))

    def row(title: str) -> str:
        rounds = [[measure(title, program) for program in programs] for _ in range(round_count)]
        cells = (describe(list(outcomes)) for outcomes in zip(*rounds, strict=True))
        return f"| {title} | {' | '.join(cells)} |"

    columns = ["fault", *(f"{argument.split('=')[0]}: median write | longest gap" for argument in arguments)]
    print(f"| {' | '.join(columns)} |\n|---|{'---|---|' * len(programs)}")
    titles = [title for title in FAULTS if re.search(os.environ.get("FAULTS", ""), title)]
    with ThreadPoolExecutor(CLUSTERS_AT_ONCE) as pool:
        for line in pool.map(row, titles):
            print(line, flush=True)


if __name__ == "__main__":
    if selected := os.environ.get(FAULT_VARIABLE):
        print(json.dumps(dataclasses.asdict(trial.run(Path(sys.argv[1]), FAULTS[selected]))))
    else:
        print_table(sys.argv[1:])

"""Cuts the power below real file systems, or lets their disks fail, and checks every acknowledged write.

A scenario runs once on disks that record each write and flush. Then the disks are put back to many moments of
it. Of the writes after a disk's last flush, a cut keeps none, all, or a random part of the requests, pages or
sectors. After each cut the members must start, have all that was acknowledged, and take a write.

A sector of 512 bytes is never torn, and a flush never lies. A seed repeats the choices, but not the kernel's
timing. The exit status is 1 after a wrong result, and 2 if a recording fails.
"""

import argparse
import collections
import contextlib
import random
import signal
import sys
import traceback
from typing import NamedTuple

from cuts import Cuts
from faults import CASES, Faults
from load import Load
from rig import FILE_SYSTEMS, Rig, say
from scenarios import SCENARIOS, Programs


class Run(NamedTuple):
    """A scenario with its number of cuts, or a fault with the number of times that it happens."""

    name: str
    fs: str
    times: int


# Its members do not sync, so it has to lose writes. Otherwise the cuts prove nothing.
CONTROL = "control"

LONG = {
    **{
        "single": 70,
        "torn": 110,
        "first": 60,
        "first-of-three": 30,
        "large": 10,
        "cluster": 30,
        "slow-log": 20,
    },
    **{"heal": 20, "mixed": 15, "staggered": 50, "convert": 45, "from-etcd": 30, "backup": 30, "restore": 50},
    **{"restore-three": 40, "archive": 20, "upkeep": 40, CONTROL: 6},
    **{
        "store-write": 8,
        "log-write": 8,
        "thin-pool": 5,
        "shutdown": 4,
        "read-only": 2,
        "full": 1,
        "unreadable": 4,
    },
    **{"kill-before-sync": 2, "slow": 1},
}
SUITES = {
    "ci": [
        Run(CONTROL, "ext4", 6),
        Run("torn", "ext4", 12),
        Run("first", "ext4", 10),
        Run("backup", "ext4", 6),
        Run("store-write", "ext4", 1),
        Run("log-write", "ext4", 1),
        Run("slow", "ext4", 1),
        Run("overlay", "ext4", 1),
    ],
    "long": [Run(name, fs, times) for name, times in LONG.items() for fs in ["ext4", "xfs", "btrfs"]]
    + [Run("no-inodes", "ext4", 1), Run("overlay", "ext4", 1)],
}


def perform(run: Run, options: argparse.Namespace) -> collections.Counter[str]:
    flags = options.flag + ["--unsafe-no-fsync"] * (run.name == CONTROL)
    programs = Programs(options.programs, options.etcd, flags)
    scenario = SCENARIOS.get("torn" if run.name == CONTROL else run.name)
    with contextlib.closing(Rig(options.disks, run.fs, (scenario or Faults).disks)) as rig:
        rig.format()
        seed = random.getrandbits(30)
        load = Load(rig, seed)
        if scenario:
            recording = scenario(rig, load, programs)
            recording.record()
            results = Cuts(recording, seed, "" if run.name == CONTROL else options.keep).run(run.times)
        else:
            results = Faults(rig, load, programs).run(run.name, run.times)
        for message, count in rig.messages.most_common() if options.messages else []:
            say(f"{count:6} x {message}")
    say("RESULT", run.name, run.fs, dict(+results))
    if run.name == CONTROL:
        return collections.Counter({"controls": 1, "WRONG": not results["WRONG"]})
    return results


def parse() -> argparse.Namespace:
    described = [f"{name}: {it.__doc__}" for name, it in [*SCENARIOS.items(), *CASES.items()]]
    parser = argparse.ArgumentParser(
        prog="cargo xtask power-cuts",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog="\n".join(
            ["ci: About a minute.", "long: 2,000 cuts and 100 faults.", "nfs: NFS 4 in QEMU.", *described]
        ),
    )
    parser.add_argument(
        "name", nargs="?", default="ci", choices=[*SUITES, CONTROL, *SCENARIOS, *CASES], metavar="NAME"
    )
    parser.add_argument("fs", nargs="?", default="ext4", choices=FILE_SYSTEMS)
    parser.add_argument("times", nargs="?", type=int, default=20, help="the number of cuts or faults")
    parser.add_argument("--programs", required=True, help="the directory of etcd, etcdctl and etcdutl")
    parser.add_argument("--etcd", required=True, help="the directory of etcd's binaries, for mixed scenarios")
    parser.add_argument("--disks", required=True, help="the binary of disks.c")
    parser.add_argument("--keep", default="", help="a directory for the files of the first failures")
    parser.add_argument("--flag", action="append", default=[], help="a flag for the members")
    parser.add_argument("--messages", action="store_true", help="count the members' warnings")
    parser.add_argument("--seed", type=int, default=random.getrandbits(30))
    return parser.parse_args()


def summarize(total: collections.Counter[str]) -> str:
    text = (
        f"{total['cuts']} power cuts and {total['faults']} disk faults, with {total['WRONG']} wrong results."
    )
    if total["UNMOUNTABLE"]:
        text += f" After {total['UNMOUNTABLE']} cuts, the file system itself could not be mounted."
    if total["FAILED"]:
        text += f" {total['FAILED']} scenarios could not be run."
    return text


def main() -> int:
    options = parse()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(2))
    random.seed(options.seed)
    say("seed", options.seed)
    total: collections.Counter[str] = collections.Counter()
    for run in SUITES.get(options.name, [Run(options.name, options.fs, options.times)]):
        try:
            total += perform(run, options)
        except Exception:
            say("FAILED", run.name, run.fs, traceback.format_exc())
            total["FAILED"] += 1
    print("result:", summarize(total))
    return 1 if total["WRONG"] else 2 if total["FAILED"] else 0


if __name__ == "__main__":
    sys.exit(main())

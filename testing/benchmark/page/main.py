"""Usage: main.py RESULTS PAGE TABLE...

Writes the tables that `figures` has measured into the page on performance. RESULTS has a file TABLE.txt for each,
with a caption in its first line. The page marks the place of a table with `<!-- figures: TABLE -->` and `<!-- end -->`.
"""

import re
import statistics
import sys
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

type Row = Sequence[str]

SERVERS = ("etcd", "Keelson")
# The project's target for each job, as a share of etcd's CPU time.
TARGET_RATIO = 0.5


def read_rows(output: str, number: int = 0) -> dict[str, Row]:
    """Returns the rows of a Markdown table in `output` by their first cells, without the heading."""
    table = re.findall(r"(?:^\|.*\n)+", output, re.MULTILINE)[number]
    rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines()[2:])
    return {title: cells for title, *cells in rows}


def table(heading: Row, rows: Iterable[Row]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in [heading, *rows]]
    lines.insert(1, "|---" * len(heading) + "|")
    return "\n".join(lines)


def for_both(*figures: str) -> list[str]:
    return [f"{server}: {figure}" for figure in figures for server in SERVERS]


def amount(text: str, unit: str = "") -> str:
    """Formats the number at the beginning of `text`. More digits would suggest a precision that no run has."""
    number, *_ = text.split()
    if not number[0].isdigit():
        return "not available"
    value = float(number)
    measured_digits = len(number.partition(".")[2])
    digits = min(measured_digits, 0 if value >= 100 else 1 if value >= 1 else 2)
    return f"{value:,.{digits}f} {unit}".strip()


def select(rows: dict[str, Row], titles: dict[str, tuple[str, str]]) -> list[Row]:
    """`titles` has the title and the unit of each row that the page shows."""
    return [[title, *(amount(cell, unit) for cell in rows[name])] for name, (title, unit) in titles.items()]


def sweep_pair(cell: str, unit: str = "") -> list[str]:
    """The sweep prints Keelson's figure first."""
    return [amount(figure, unit) for figure in reversed(cell.split(" / "))]


def patroni(output: str) -> str:
    titles = {
        "idle_percent": ("CPU without clients, as a share of a core", "%"),
        "load_percent": ("CPU with 50 requests per second", "%"),
        "request_us": ("CPU time per request, above the idle cost", "µs"),
    }
    return table(["", *SERVERS], select(read_rows(output), titles))


def control_plane(output: str) -> str:
    titles = {
        "members_cpu_s": ("CPU time", "s"),
        "members_steady_cpu_percent": ("CPU while no pod changes, as a share of a core", "%"),
        "members_rss_mib": ("memory", "MiB"),
    }
    return table(["", *SERVERS], select(read_rows(output), titles))


def large_kubernetes(output: str) -> str:
    titles = {
        "p50 of writes, ms": ("median write latency", "ms"),
        "p99 of writes, ms": ("p99 write latency", "ms"),
        "slowest write, ms": ("slowest write", "ms"),
        "slowest list of everything, ms": ("slowest list of everything", "ms"),
        "CPU, % of a core": ("CPU, as a share of a core", "%"),
        "memory with mapped files, median MiB": ("median memory", "MiB"),
        "memory with mapped files, peak MiB": ("peak memory", "MiB"),
        "memory without mapped files, median MiB": ("median memory without mapped files", "MiB"),
        "memory without mapped files, peak MiB": ("peak memory without mapped files", "MiB"),
    }
    return table(["2,500 nodes", *SERVERS], select(read_rows(output), titles))


def few_callers(output: str) -> str:
    titles = {
        "txn-1": ("transaction, 1 caller", "µs"),
        "txn-16": ("transaction, 16 callers", "µs"),
        "read-1": ("linearizable read, 1 caller", "µs"),
        "read-16": ("linearizable read, 16 callers", "µs"),
        "list-1": ("list, in a fresh store", "µs"),
        "list-scattered": ("list, after updates have scattered the values on disk", "µs"),
        "list-compressed": ("list, with scattered and compressed values", "µs"),
        "renewal": ("lease renewal, on one stream to a follower", "µs"),
    }
    renewals = read_rows(output, -1)
    rows = read_rows(output) | {"renewal": [renewals[server][-1] for server in SERVERS]}
    return table(["CPU time of all members", *SERVERS], select(rows, titles))


def many_callers(output: str) -> str:
    titles = {
        "put": "put",
        "three members: put": "put, three members",
        "range of 1 key, linearizable": "linearizable read",
        "range of 1000 keys": "1,000-key range",
        "lease grant": "lease grant",
    }
    loads = read_rows(output)
    # The third cell is a ratio.
    rows = [[title, *map(amount, [*loads[name][:2], *loads[name][3:]])] for name, title in titles.items()]
    heading = ["request", *for_both("CPU time in µs", "requests per second", "p99 latency in ms")]

    memory_titles = {
        "memory with the keys, MiB": ("a member with 100,000 keys", "MiB"),
        "memory per idle connection, bytes": ("each idle connection", "bytes"),
        "memory per idle watcher, bytes": ("each idle watcher", "bytes"),
    }
    return table(heading, rows) + "\n\n" + table(["memory", *SERVERS], select(read_rows(output, 1), memory_titles))


def large_values(output: str) -> str:
    titles = {
        "large-random: put, and rest 4 s": "78 puts of random values",
        "large-random: get each thrice": "234 gets of those values",
        "large-random: 2 × list": "two lists of those values",
        "large-text: put, and rest 4 s": "78 puts of compressible values",
        "large-text: get each thrice": "234 gets of those values",
        "large-text: 2 × list": "two lists of those values",
        "replicated: large puts": "39 puts of random values, at a follower of three members",
    }
    jobs = read_rows(output)
    return table(["CPU time", *SERVERS], ([title, *sweep_pair(jobs[job][1], "ms")] for job, title in titles.items()))


def faulty_client(output: str) -> str:
    titles = {
        "none": "do nothing",
        "lists": "list 10 MB",
        "writes": "put 1 MB",
        "watches": "watch 10 MB of history",
        "logins": "log in",
    }
    jobs = read_rows(output)
    rows = []
    for fault, title in titles.items():
        _size, _cpu, _clock, peak, _written, _marks, notes = jobs[f"noisy-{fault}: loop"]
        medians, highest = zip(*re.findall(r"txn (\d+) \((\d+)\) ms", notes), strict=True)
        latencies = [cell for pair in (medians, highest) for cell in sweep_pair(" / ".join(pair), "ms")]
        rows.append([title, *latencies, *sweep_pair(peak, "MiB")])
    return table(["the other user's callers", *for_both("median latency", "highest latency", "memory")], rows)


def single_jobs(output: str) -> str:
    jobs = read_rows(output)
    ratios = {}
    for job, (_size, cpu, *_) in jobs.items():
        ours, theirs = cpu.split(" / ")
        # etcd cannot do some jobs, and takes no measurable time for others.
        if theirs not in ("-", "0"):
            ratios[job] = int(ours) / int(theirs)

    missed = sorted((job for job in ratios if ratios[job] > TARGET_RATIO), key=ratios.__getitem__, reverse=True)
    summary = (
        f"The median job takes {statistics.median(ratios.values()):.2f} of etcd's CPU time, and"
        f" {len(ratios) - len(missed)} of {len(ratios)} jobs take half or less. These take more:"
    )
    rows = ([f"`{job}`", amount(jobs[job][0]), *sweep_pair(jobs[job][1], "ms")] for job in missed)
    return summary + "\n\n" + table(["workload and job", "size", *for_both("CPU time")], rows)


def recovery(output: str) -> str:
    titles = {
        "restart after a kill, s": ("restart after `kill -9`", "s"),
        "backup, s": ("backup", "s"),
        "a new member joins, s": ("a new member joins", "s"),
        "restore, s": ("restore from a backup", "s"),
        "restore from the archive, s": ("restore from the archive", "s"),
        "first start after the restore, s": ("first start after a restore", "s"),
    }
    return table(["step", *for_both("compressible values", "random values")], select(read_rows(output), titles))


def failover(output: str) -> str:
    etcd_kill, etcd_term, our_kill, our_term = re.findall(r"median ([\d.]+) ms", output)
    rows = [
        ["after `kill -9` of the leader", amount(etcd_kill, "ms"), amount(our_kill, "ms")],
        ["after SIGTERM to the leader", amount(etcd_term, "ms"), amount(our_term, "ms")],
    ]
    return table(["time without a successful write", *SERVERS], rows)


def slow_members(output: str) -> str:
    rows = (
        [fault, etcd_latency, our_latency, etcd_gap, our_gap]
        for fault, (etcd_latency, etcd_gap, our_latency, our_gap) in read_rows(output).items()
    )
    return table(["fault", *for_both("median latency", "longest gap")], rows)


TABLES: list[Callable[[str], str]] = [
    patroni,
    control_plane,
    large_kubernetes,
    few_callers,
    many_callers,
    large_values,
    faulty_client,
    single_jobs,
    recovery,
    failover,
    slow_members,
]


def main() -> None:
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    results, page = map(Path, sys.argv[1:3])
    renderers = {render.__name__: render for render in TABLES}

    text = page.read_text()
    for name in sys.argv[3:]:
        caption, output = (results / f"{name}.txt").read_text().split("\n", 1)
        marker = f"<!-- figures: {name} -->\n"
        start = text.index(marker) + len(marker)
        end = text.index("<!-- end -->", start)
        text = f"{text[:start]}\n{renderers[name](output)}\n\n{caption}\n\n{text[end:]}"
    page.write_text(text)


if __name__ == "__main__":
    main()

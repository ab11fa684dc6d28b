"""The scenarios in which the cluster goes back in time, while the replica lacks rows that the primary has."""

import contextlib
import enum
import functools
import json
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from common import SetupError, wait_until
from database import RELEASES, Database, Node
from deployment import FAULT_SECS, WRITE_INTERVAL_SECS, Deployment, Scenario

# A token names a log index. After this many writes, that index is beyond the log of a restored cluster.
WRITES_BEFORE_LOGIN = 150
# The wait for locks lasts for Patroni's `ttl` (30 s). But a replica that has decided to lead repeats its
# attempt for `retry_timeout` (10 s) without asking the other nodes again. So the primary has only this long
# to come back.
PROTECTED_SECS = 20
# The time between the starts of a database's two nodes.
HEAD_START_SECS = PROTECTED_SECS / 2


class Nodes(enum.StrEnum):
    """What happens to Patroni's nodes while the cluster is lost."""

    RUNNING = "running"
    REPLICA_FIRST = "replica-first"
    PRIMARY_FIRST = "primary-first"


# Prepares the loss of the cluster, and returns the function that brings the cluster back afterwards.
type Way = Callable[[Deployment], Callable[[], None]]


def age(deployment: Deployment) -> None:
    """Gives the cluster a past, which Patroni remembers in its token and as the raft term."""
    cluster = deployment.cluster
    for _ in range(WRITES_BEFORE_LOGIN):
        cluster.voters[0].write()
    for member in cluster.voters:
        cluster.make_leader(member)
    deployment.start_databases(cluster.voters[0].name)


def restore_all(deployment: Deployment, *words: str) -> None:
    for member in deployment.cluster.voters:
        member.restore(*words)
    deployment.cluster.start()


def recover_all(deployment: Deployment, *words: str) -> None:
    members = deployment.cluster.voters[0].variables["ETCD_INITIAL_CLUSTER"]
    restore_all(deployment, "recover", *words, f"--initial-cluster={members}")


def latest_state(deployment: Deployment) -> Callable[[], None]:
    """The restored lock names the current primary."""
    age(deployment)

    def bring_back() -> None:
        shutil.copytree(deployment.cluster.voters[0].name, "latest")
        restore_all(deployment, "snapshot", "restore", "latest")

    return bring_back


def backup_file(deployment: Deployment, *options: str) -> Callable[[], None]:
    age(deployment)
    deployment.cluster.voters[0].etcdctl("snapshot", "save", "backup.db")
    deployment.for_each(Database.switch_over)
    return lambda: restore_all(deployment, "snapshot", "restore", "backup.db", *options)


def archive(deployment: Deployment) -> Callable[[], None]:
    cluster = deployment.cluster
    url = Path("archive").resolve().as_uri()
    cluster.kill()
    for member in cluster.voters:
        member.variables["ETCD_ARCHIVE_URL"] = url
    cluster.start()

    age(deployment)
    revision = json.loads(cluster.voters[0].etcdctl("get", "key", "--write-out=json"))["header"]["revision"]
    deployment.for_each(Database.switch_over)
    return lambda: restore_all(deployment, "archive", "restore", url, f"--revision={revision}")


def lagging_survivor(deployment: Deployment, is_forced: bool) -> Callable[[], None]:
    """The only member whose data survives has missed the switchover."""
    survivor = deployment.cluster.voters[-1]
    age(deployment)
    survivor.stop()
    deployment.for_each(Database.switch_over)

    def bring_back() -> None:
        if is_forced:
            survivor.start(ETCD_FORCE_NEW_CLUSTER="true").wait_until_serving()
        else:
            shutil.copytree(survivor.name, "survivor")
            recover_all(deployment, "survivor")

    return bring_back


def restore_by_mistake(deployment: Deployment) -> None:
    """Restores the cluster, and keeps its directories as NAME.former. Then the primaries change."""
    cluster = deployment.cluster
    age(deployment)
    cluster.voters[0].etcdctl("snapshot", "save", "backup.db")
    # A replica that has all rows may take over from a demoted primary, which would reverse the switchover.
    with lagging_replicas(deployment):
        cluster.kill()
        for member in cluster.voters:
            shutil.copytree(member.name, f"{member.name}.former")
        restore_all(deployment, "snapshot", "restore", "backup.db")
    deployment.for_each(Database.switch_over)


def has_lock(deployment: Deployment, database: Database) -> bool:
    key = f"/service/{database.primary.settings['scope']}/leader"
    holder = deployment.cluster.voters[0].etcdctl("get", key, "--print-value-only").strip()
    return holder == database.primary.name and database.primary.has_role("primary")


def former_directory(deployment: Deployment) -> Callable[[], None]:
    """The operator goes back by a recovery, with the bump that the first restore has printed."""
    restore_by_mistake(deployment)
    source = f"{deployment.cluster.voters[0].name}.former"
    return lambda: recover_all(deployment, source, "--bump-revision=2000000000")


@contextlib.contextmanager
def lagging_replicas(deployment: Deployment) -> Iterator[None]:
    """The primaries write rows that their replicas lack. Afterwards, no row may be lost."""
    with contextlib.ExitStack() as stack:
        for database in deployment.intact_databases():
            stack.enter_context(database.without_replication())
        deployment.keep_writing(WRITE_INTERVAL_SECS)
        yield
        deployment.keep_writing(FAULT_SECS)
        deployment.for_each(Database.check_rows)


def start_in_order(deployment: Deployment, order: Nodes) -> None:
    deadline = time.monotonic() + PROTECTED_SECS

    def start(database: Database) -> None:
        nodes: list[Node] = [database.primary, database.replica]
        first, second = nodes if order == Nodes.PRIMARY_FIRST else reversed(nodes)
        first.start_patroni(database.first_members)
        time.sleep(HEAD_START_SECS)
        second.start_patroni(database.first_members)
        if order == Nodes.REPLICA_FIRST:
            wait_until(f"{second.name} runs", lambda: second.query("select 1"))
            if time.monotonic() > deadline:
                raise SetupError("the machine is too busy to start the primary while its lock is protected")

    deployment.for_each(start)


def crash_nodes(database: Database) -> None:
    database.replica.crash()
    database.primary.crash()


def go_back_in_time(way: Way, nodes: Nodes, deployment: Deployment) -> None:
    bring_back = way(deployment)
    with lagging_replicas(deployment):
        deployment.cluster.kill()
        if nodes == Nodes.RUNNING:
            # Without failsafe mode, the outage lasts until Patroni has demoted the primary.
            deployment.keep_writing(WRITE_INTERVAL_SECS if deployment.has_failsafe_mode else FAULT_SECS)
            bring_back()
        else:
            deployment.for_each(crash_nodes)
            bring_back()
            start_in_order(deployment, nodes)

    # Only a primary that has kept running in failsafe mode must never be demoted.
    if nodes != Nodes.RUNNING or not deployment.has_failsafe_mode:
        deployment.for_each(Database.remember_primary)


def start_former_directories(order: Nodes, deployment: Deployment) -> None:
    """Follows the manual, except perhaps for the order. Only 4.1 and later refuse the members."""
    deployment.releases = [release for release in RELEASES if release >= "4.1"]
    restore_by_mistake(deployment)
    with lagging_replicas(deployment):
        deployment.cluster.kill()
        for member in deployment.cluster.voters:
            shutil.rmtree(member.name)
            shutil.move(f"{member.name}.former", member.name)
        deployment.cluster.start()
        deployment.keep_writing(FAULT_SECS)

        for database in deployment.intact_databases():
            if not database.primary.count("Old known term"):
                raise SetupError("Patroni has not met the former members")
            nodes = [database.primary, database.replica]
            for node in nodes if order == Nodes.PRIMARY_FIRST else reversed(nodes):
                node.stop()
                node.start_patroni(database.first_members)
                time.sleep(HEAD_START_SECS)
                if node is database.primary and order == Nodes.PRIMARY_FIRST:
                    wait_until("the primary has the lock", functools.partial(has_lock, deployment, database))
    deployment.for_each(Database.remember_primary)


WAYS: dict[str, tuple[str, Way]] = {
    "latest": ("Restore of the latest state", latest_state),
    "restore": ("Restore to before a switchover", backup_file),
    "archive": ("Point-in-time recovery to before a switchover", archive),
    "recover": (
        "Recovery from a member that missed a switchover",
        functools.partial(lagging_survivor, is_forced=False),
    ),
    "force": (
        "Forced start of a member that missed a switchover",
        functools.partial(lagging_survivor, is_forced=True),
    ),
    "former": ("Recovery from a former directory, after a switchover", former_directory),
}
# etcd's tools can go back in these ways too.
WAYS_OF_ETCD = {"restore", "force"}
NODE_TITLES = {
    Nodes.RUNNING: "Patroni keeps running",
    Nodes.REPLICA_FIRST: "the replica starts first",
    Nodes.PRIMARY_FIRST: "the primary starts first",
}
MODES = {"": True, "-no-failsafe": False}

SCENARIOS = {
    f"{name}-{nodes}{suffix}": Scenario(
        f"{title}; {NODE_TITLES[nodes]}",
        functools.partial(go_back_in_time, way, nodes),
        needs_keelson=name not in WAYS_OF_ETCD,
        needs_failsafe_mode=has_failsafe_mode,
    )
    for name, (title, way) in WAYS.items()
    for nodes in Nodes
    for suffix, has_failsafe_mode in MODES.items()
}
SCENARIOS |= {
    f"go-back-{order}{suffix}": Scenario(
        f"The former directories start again; {NODE_TITLES[order]}",
        functools.partial(start_former_directories, order),
        needs_keelson=True,
        needs_failsafe_mode=has_failsafe_mode,
        may_fail=order == Nodes.REPLICA_FIRST,
    )
    for order in (Nodes.PRIMARY_FIRST, Nodes.REPLICA_FIRST)
    for suffix, has_failsafe_mode in MODES.items()
}
SCENARIOS["restore-old-lock"] = Scenario(
    "Restore to before a switchover, with --keep-leases",
    functools.partial(go_back_in_time, lambda it: backup_file(it, "--keep-leases"), Nodes.RUNNING),
    needs_failsafe_mode=True,
    needs_keelson=True,
    may_fail=True,
)

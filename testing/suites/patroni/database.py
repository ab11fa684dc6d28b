"""A PostgreSQL primary and its replica under Patroni, with the settings that the guides show."""

import contextlib
import enum
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml
from etcd_member import Process, request

from common import REPOSITORY, becomes_true, note, run, wait_until
from members import Cluster

RELEASES = os.environ.get("PATRONI_RELEASES", "3.2.2,4.1.6,5.0.0").split(",")
PACKAGES = Path(os.environ["KEELSON_PATRONI"])
# The script `install` has installed Patroni for this interpreter.
PATRONI_PYTHON = "/usr/bin/python3"
POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
# PostgreSQL refuses to run as root.
UNPRIVILEGED = ["unshare", "--map-user=postgres", "--map-group=postgres"]
# Patroni counts as unable to start after this many attempts to connect, which are five seconds apart.
START_ATTEMPTS_MAX = 10
# Patroni counts as disconnected after this time, which is three times the lifetime of its lock.
RECONNECT_TIMEOUT_SECS = 90


class Outcome(enum.StrEnum):
    KEPT = "kept"
    NO_START = "no start"
    DEMOTED = "demoted"
    DISCONNECTED = "disconnected"
    FAILED_BACK = "former primary promoted"
    LOST = "transactions lost"


def make_initial_data(directory: Path) -> None:
    """Creates a data directory for all nodes to copy, which is much cheaper than an initdb for each."""
    options = ["--username=postgres", "--no-sync", "--no-locale", "--wal-segsize=1"]
    run(*UNPRIVILEGED, POSTGRES / "initdb", *options, directory)


def connection_settings(has_password: bool) -> dict[str, str]:
    """Turns the Zeabur guide's variables into the section `etcd3`, as Spilo does."""
    guide = (REPOSITORY / "docs/operating/zeabur.md").read_text()
    settings = {name.lower(): value for name, value in re.findall(r"(?m)^ *ETCD3_(\w+)=(.*)", guide)}
    settings["cacert"] = str(Path("ca.crt").resolve())
    if not has_password:
        del settings["username"], settings["password"]
    return settings


def bootstrap_settings(has_failsafe_mode: bool) -> Any:
    if not has_failsafe_mode:
        return {"dcs": {"failsafe_mode": False}}
    guide = (REPOSITORY / "docs/operating/patroni.md").read_text()
    [block] = re.findall(r"```yaml\n(bootstrap:[^`]+)", guide)
    return yaml.safe_load(block)["bootstrap"]


class Node(Process):
    """One Patroni with its PostgreSQL."""

    has_own_session = True

    def __init__(self, cluster: Cluster, release: str, scope: str, number: int, bootstrap: Any) -> None:
        self.name = f"pg{number}"
        self.release = release
        self.port = 5440 + number
        self.api = f"127.0.0.1:{8000 + number}"
        self.data = Path(self.name).resolve()
        super().__init__(cluster.logs / f"{self.name}-{release}.log")
        self.settings_file = Path(f"{self.name}.yml")
        self.settings: dict[str, Any] = {
            "scope": scope,
            "name": self.name,
            "etcd3": connection_settings(cluster.has_password),
            "bootstrap": bootstrap,
            "restapi": {"listen": self.api, "connect_address": self.api},
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": f"127.0.0.1:{self.port}",
                "connect_address": f"127.0.0.1:{self.port}",
                "data_dir": str(self.data),
                "bin_dir": str(POSTGRES),
                "pgpass": f"{self.data}.pgpass",
                "parameters": {"unix_socket_directories": "", "shared_buffers": "4MB", "autovacuum": "off"},
                "authentication": {role: {"username": "postgres"} for role in ("superuser", "replication")},
            },
        }

    def start(self, initial_data: Path, first_members: str, role: str) -> bool:
        """Returns whether the node has taken the role, which is "primary" or "replica"."""
        shutil.copytree(initial_data, self.data)
        self.settings_file.write_text(json.dumps(self.settings))
        # The checks count lines in the log, so it must have none from an earlier attempt.
        self.log.unlink(missing_ok=True)
        self.start_patroni(first_members)

        def has_failed() -> bool:
            return self.has_exited() or self.count("waiting on etcd") >= START_ATTEMPTS_MAX

        wait_until(f"{self.name} has started or failed", lambda: has_failed() or self.has_role(role))
        return not has_failed()

    def start_patroni(self, first_members: str) -> None:
        note(f"starting {self.name}")
        variables = {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(PACKAGES / self.release),
            "FIRST_MEMBERS": first_members,
        }
        # With -S, the machine's own packages for Python stay out.
        starter = Path(__file__).with_name("start_patroni.py")
        command = [*UNPRIVILEGED, PATRONI_PYTHON, "-S", str(starter), str(self.settings_file)]
        self.spawn(command, variables)

    def crash(self) -> None:
        """Ends Patroni and PostgreSQL, as the loss of their machine would."""
        self.kill()
        pid_file = self.data / "postmaster.pid"
        if pid_file.exists():
            os.kill(int(pid_file.read_text().split()[0]), signal.SIGQUIT)
        wait_until(f"{self.name} is down", lambda: not pid_file.exists())

    def change_login(self, username: str, password: str) -> None:
        self.settings["etcd3"] |= {"username": username, "password": password}
        self.settings_file.write_text(json.dumps(self.settings))
        reloads = self.count("Reloading PostgreSQL configuration")
        self.send_signal(signal.SIGHUP)
        wait_until(
            f"{self.name} has reloaded", lambda: self.count("Reloading PostgreSQL configuration") > reloads
        )

    def has_role(self, role: str) -> bool:
        return bool(request(self.api, "GET", f"/{role}"))

    def count(self, pattern: str) -> int:
        return len(re.findall(pattern, self.log.read_text()))

    def member(self) -> str:
        """Returns the name of the member that Patroni uses."""
        return str(re.findall(r"Selected new etcd server https://(\w+)", self.log.read_text())[-1])

    def query(self, sql: str) -> str | None:
        """Returns None if the statement fails."""
        server = f"host=127.0.0.1 port={self.port} user=postgres connect_timeout=30"
        command = [str(POSTGRES / "psql"), "--no-psqlrc", "--no-align", "--tuples-only", "-c", sql, server]
        result = subprocess.run(command, capture_output=True, text=True)
        return result.stdout.strip() if result.returncode == 0 else None


class Database:
    """Two nodes. `outcome` has the worst that has happened to them."""

    def __init__(
        self, cluster: Cluster, release: str, number: int, first_members: str, bootstrap: Any
    ) -> None:
        self.release = release
        self.first_members = first_members
        self.primary = Node(cluster, release, f"db{number}", 2 * number + 1, bootstrap)
        self.replica = Node(cluster, release, f"db{number}", 2 * number + 2, bootstrap)
        self.outcome = Outcome.KEPT
        self.acknowledged_rows = 0

    def start(self, initial_data: Path) -> None:
        for node, role in (self.primary, "primary"), (self.replica, "replica"):
            if not node.start(initial_data, self.first_members, role):
                self.outcome = Outcome.NO_START
                return
        wait_until("the table exists", lambda: self.primary.query("create table marks (mark text)"))
        self.remember_primary()

    def remember_primary(self) -> None:
        self.started_at = self.primary.query("select pg_postmaster_start_time()")
        self.demotions = self.primary.count("Demoting self")
        self.promotions = self.replica.count("promoted self")

    def switch_over(self) -> None:
        # Otherwise the former primary keeps log records that the new one lacks, and can never follow it.
        streams = "select count(*) from pg_stat_replication where state = 'streaming'"
        wait_until("the replica streams", lambda: self.primary.query(streams) == "1")
        roles = {"leader": self.primary.name, "candidate": self.replica.name}
        request(self.primary.api, "POST", "/switchover", roles)
        self.primary, self.replica = self.replica, self.primary
        wait_until(
            f"{self.primary.name} has taken over",
            lambda: self.primary.has_role("primary") and self.replica.has_role("replica") and self.write(),
        )
        self.remember_primary()

    def write(self, mark: str = "") -> bool:
        is_acknowledged = self.primary.query(f"insert into marks values ('{mark}')") is not None
        self.acknowledged_rows += is_acknowledged
        return is_acknowledged

    @contextlib.contextmanager
    def without_replication(self) -> Iterator[None]:
        """Meanwhile, only the primary gets new rows, so they are lost if the replica is promoted."""
        rules = self.primary.data / "pg_hba.conf"
        usual = rules.read_text()
        rules.write_text("host replication all 127.0.0.1/32 reject\n" + usual)
        self.primary.query("select pg_reload_conf()")
        disconnect = "select count(pg_terminate_backend(pid)) from pg_stat_replication"
        wait_until("the replica is disconnected", lambda: self.primary.query(disconnect) == "0")
        yield
        rules.write_text(usual)
        self.primary.query("select pg_reload_conf()")

    def check_rows(self) -> None:
        """The replica must never have been promoted, and the primary must have all acknowledged rows."""
        nodes = self.primary, self.replica
        wait_until("there is a primary", lambda: any(node.has_role("primary") for node in nodes))
        was_promoted = self.replica.count("promoted self") > self.promotions
        node = self.replica if was_promoted else self.primary
        count = "select count(*) from marks"
        wait_until(f"{node.name} responds", lambda: node.query(count))
        rows = int(node.query(count) or 0)

        note(f"{node.name} has {rows} of {self.acknowledged_rows} rows")
        if rows < self.acknowledged_rows:
            self.outcome = Outcome.LOST
        elif was_promoted:
            self.outcome = Outcome.FAILED_BACK

    def check_primary(self) -> None:
        """The same PostgreSQL process must still take writes, and Patroni must never have demoted it."""
        is_same = self.primary.query("select pg_postmaster_start_time()") == self.started_at
        takes_writes = self.write()
        was_demoted = self.primary.count("Demoting self") > self.demotions
        if was_demoted or not is_same or not takes_writes:
            note(f"{self.primary.name} was demoted")
            self.outcome = Outcome.DEMOTED

    def check_lock(self) -> None:
        """Patroni must renew its lock. Otherwise `failsafe_mode` would hide that it has lost the cluster."""
        renewal = "INFO: .*the leader with the lock"
        renewals = self.primary.count(renewal)

        def is_decided() -> bool:
            return (
                self.primary.count(renewal) > renewals or self.primary.count("Demoting self") > self.demotions
            )

        if not becomes_true(is_decided, RECONNECT_TIMEOUT_SECS):
            note(f"{self.primary.name} does not renew its lock")
            self.outcome = Outcome.DISCONNECTED
        self.check_primary()

    def check_replica(self) -> None:
        """The replica must get a row from PostgreSQL, and a setting through its watch on the cluster."""
        mark = secrets.token_hex(8)
        self.write(mark)

        def has_arrived() -> bool:
            request(self.primary.api, "PATCH", "/config", {"mark": mark})
            has_setting = mark in (self.replica.data / "patroni.dynamic.json").read_text()
            sql = f"select pg_is_in_recovery() from marks where mark = '{mark}'"
            return has_setting and self.replica.query(sql) == "t"

        if not becomes_true(has_arrived, RECONNECT_TIMEOUT_SECS):
            note(f"{self.replica.name} does not follow")
            self.outcome = Outcome.DISCONNECTED
        self.check_primary()

"""Simulated kubelets, and a user who checks that reads are not stale."""

import queue
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Literal

import objects
from api import TRANSIENT, Api, Object

LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
RENEWAL_SECONDS = 10
RENEWALS_PER_NODE_STATUS = 30
# Threads that renew leases, and also threads that start and end pods.
THREADS = 4

Action = Literal["start", "end"]
# Latencies in seconds, by the kind of request.
Latencies = dict[str, list[float]]


class Nodes:
    """Writes what kubelets write: a lease every ten seconds, the status of their pods, an event for each start."""

    def __init__(self, api: Api, count: int) -> None:
        self.api, self.count = api, count
        self.work: queue.Queue[tuple[Action, Object]] = queue.Queue()
        # The pods that exist, by UID, each with the action that it is waiting for.
        self.pods: dict[str, Action | None] = {}
        self.running: set[str] = set()
        self.latencies: Latencies = {}
        self.failures: list[str] = []
        self.ended = False

    def start(self) -> None:
        for number in range(self.count):
            self.api.call("POST", "/api/v1/nodes", objects.node(f"node-{number}"))
            self.api.call("POST", LEASES, objects.node_lease(f"node-{number}"))
        tasks: list[Callable[[], None]] = [self.follow_pods, self.probe]
        tasks += [self.serve_pods] * THREADS
        tasks += [partial(self.renew_leases, first) for first in range(THREADS)]
        for task in tasks:
            threading.Thread(target=task, daemon=True).start()

    def take_latencies(self) -> Latencies:
        latencies, self.latencies = self.latencies, {}
        return latencies

    def renew_leases(self, first: int) -> None:
        due, rounds = time.time() + RENEWAL_SECONDS * first / self.count, 0
        numbers = range(first, self.count, THREADS)
        while numbers and not self.ended:
            rounds += 1
            for number in numbers:
                name = f"node-{number}"
                time.sleep(max(0, due - time.time()))
                due = max(due, time.time() - 1) + RENEWAL_SECONDS * THREADS / self.count
                self.timed("lease", "PATCH", f"{LEASES}/{name}", objects.node_lease(name))
                if (rounds + number) % RENEWALS_PER_NODE_STATUS == 0:
                    status = {"status": {"conditions": [objects.node_ready()]}}
                    self.timed("node", "PATCH", f"/api/v1/nodes/{name}/status", status)

    def follow_pods(self) -> None:
        while not self.ended:
            try:
                listed = self.api.require("GET", "/api/v1/pods")
                self.pods, self.running = {}, set()
                for pod in listed["items"]:
                    self.handle_change("ADDED", pod)
                for event in self.api.watch("/api/v1/pods", listed["metadata"]["resourceVersion"]):
                    self.handle_change(event["type"], event["object"])
            except TRANSIENT:
                time.sleep(1)

    def handle_change(self, kind: str, pod: Object) -> None:
        uid = pod["metadata"]["uid"]
        if kind == "DELETED":
            self.pods.pop(uid, None)
            self.running.discard(uid)
            return
        if pod["status"]["phase"] == "Running":
            self.running.add(uid)
        action = next_action(pod)
        if action and self.pods.get(uid) != action:
            self.work.put((action, pod["metadata"]))
        self.pods[uid] = action

    def serve_pods(self) -> None:
        while not self.ended:
            action, metadata = self.work.get()
            namespace = f"/api/v1/namespaces/{metadata['namespace']}"
            path = f"{namespace}/pods/{metadata['name']}"
            if action == "end":
                status, _ = self.timed("delete", "DELETE", path, {"gracePeriodSeconds": 0})
            else:
                self.timed("get pod", "GET", path)
                status, _ = self.timed("status", "PATCH", f"{path}/status", objects.pod_running())
                self.timed("event", "POST", f"{namespace}/events", objects.pod_started_event(metadata))
            if status in (0, 429) or status >= 500:
                time.sleep(1)
                self.work.put((action, metadata))

    def probe(self) -> None:
        """Writes, lists and reads twice a second. Each read must show the write before it."""
        path, written = "/api/v1/namespaces/default/configmaps", 0
        self.api.call("POST", path, {"metadata": {"name": "probe"}})
        while not self.ended:
            time.sleep(0.5)
            written += 1
            config_map = {"metadata": {"name": "probe"}, "data": {"n": str(written)}}
            if self.timed("write", "PUT", f"{path}/probe", config_map)[0] != 200:
                continue
            for kind, query in (("list", "?fieldSelector=metadata.name%3Dprobe"), ("get", "/probe")):
                status, content = self.timed(kind, "GET", path + query)
                if status == 200 and [item["data"]["n"] for item in content.get("items", [content])] != [str(written)]:
                    self.failures.append(f"{objects.now()} {kind} STALE {written} {str(content)[-200:]}")

    def timed(self, kind: str, method: str, path: str, body: Object | None = None) -> tuple[int, Any]:
        """Sends a request, and records its latency and a failure of the server."""
        start = time.time()
        status, content = self.api.call(method, path, body)
        seconds = time.time() - start
        self.latencies.setdefault(kind, []).append(seconds)
        if status == 0 or status >= 500:
            self.failures.append(f"{objects.now()} {kind} {status} {seconds:.1f} {str(content)[-200:]}")
        return status, content


def next_action(pod: Object) -> Action | None:
    if "nodeName" not in pod["spec"]:
        return None
    if "deletionTimestamp" in pod["metadata"]:
        return "end"
    return "start" if pod["status"]["phase"] == "Pending" else None

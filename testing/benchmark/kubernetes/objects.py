"""The Kubernetes objects that the load writes. Their sizes are part of the load."""

import os
from datetime import UTC, datetime

from api import Object

IMAGE = "registry.invalid/app:1"


def node(name: str) -> Object:
    size = {"cpu": "64", "memory": "256Gi", "pods": "110"}
    images = [
        {"names": [f"registry.invalid/app-{i}@sha256:{os.urandom(32).hex()}"], "sizeBytes": 10**8 + i}
        for i in range(20)
    ]
    return {
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux"}},
        "status": {"capacity": size, "allocatable": size, "conditions": [node_ready()], "images": images},
    }


def node_ready() -> Object:
    return {"type": "Ready", "status": "True", "reason": "KubeletReady", "lastHeartbeatTime": now()}


def node_lease(name: str) -> Object:
    renewed = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    spec = {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": renewed}
    return {"metadata": {"name": name}, "spec": spec}


def deployment(name: str, replicas: int) -> Object:
    labels = {"app": name}
    container = {
        "name": "app",
        "image": IMAGE,
        "ports": [{"containerPort": 8080}],
        "env": [{"name": f"SETTING_{i}", "value": f"value-{i}-of-{name}"} for i in range(6)],
        "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
    }
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    spec = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}
    return {"metadata": {"name": name}, "spec": spec}


def pod_running() -> Object:
    conditions = [
        {"type": kind, "status": "True", "lastTransitionTime": now()}
        for kind in ("Initialized", "ContainersReady", "Ready")
    ]
    container = {
        "name": "app",
        "ready": True,
        "started": True,
        "restartCount": 0,
        "image": IMAGE,
        "imageID": "sha256:" + "5" * 64,
        "containerID": "containerd://" + os.urandom(32).hex(),
        "state": {"running": {"startedAt": now()}},
    }
    status = {"phase": "Running", "startTime": now(), "conditions": conditions, "containerStatuses": [container]}
    return {"status": status}


def pod_started_event(metadata: Object) -> Object:
    return {
        "metadata": {"generateName": metadata["name"] + "."},
        "reason": "Started",
        "message": "Started container app",
        "type": "Normal",
        "involvedObject": {"kind": "Pod"} | {field: metadata[field] for field in ("namespace", "name", "uid")},
        "source": {"component": "kubelet"},
    }


def now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")

"""Runs the undo commands that `coxswain why` offers, and checks that they repair a workload and change nothing else."""

import json
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from typing import Any

KINDS = (
    "configmaps,cronjobs,daemonsets,deployments,hpa,ingresses,limitranges,networkpolicies,pdb,pvc,resourcequotas,"
    "rolebindings,roles,secrets,services,statefulsets"
)
# Fields that the cluster or kubectl maintains.
BOOKKEEPING = re.compile(
    r" (status\b|metadata\.(managedFields|resourceVersion|generation)"
    r"|metadata\.annotations\.(deployment\.kubernetes\.io|deprecated\.daemonset|kubectl\.kubernetes\.io))"
)
# A container in a crash loop can wait five minutes for its next start.
SECONDS_TO_RECOVER = 360
# A container without probes is ready until it exits.
SECONDS_READY = 15


def read(namespace: str, *arguments: str) -> list[dict[str, Any]]:
    output = subprocess.check_output(["kubectl", "get", "-n", namespace, "-o", "json", *arguments], text=True)
    result = json.loads(output)
    return list(result.get("items", [result]))


def leaves(path: str, value: object) -> Iterator[tuple[str, object]]:
    if isinstance(value, dict) and value:
        for key, member in value.items():
            yield from leaves(path + ("" if path.endswith(" ") else ".") + key, member)
    elif isinstance(value, list) and value:
        for index, item in enumerate(value):
            yield from leaves(f"{path}[{item.get('name', index) if isinstance(item, dict) else index}]", item)
    else:
        yield path, value


def snapshot(namespace: str) -> dict[str, object]:
    """The values of the namespace, its objects and the nodes, by `KIND/NAME PATH`."""
    items = read(namespace, f"{KINDS},nodes") + read(namespace, "namespace", namespace)
    fields = (leaf for item in items for leaf in leaves(f"{item['kind'].lower()}/{item['metadata']['name']} ", item))
    return {path: value for path, value in fields if not BOOKKEEPING.search(path)}


def stated_fields(change: dict[str, Any]) -> str:
    """A pattern for the fields that an answer says its undo reverts."""
    name = re.escape(f"{change['object']['kind'].lower()}/{change['object']['name']} ")
    return name + "(" + "|".join(re.escape(field.split(": ")[0]) for field in change["fields"]) + ")"


def is_running(namespace: str) -> bool:
    """Whether every workload has all of its replicas, and all pods have been ready for a while."""
    for workload in read(namespace, "deployments,statefulsets"):
        counts = [workload["status"].get(name, 0) for name in ("replicas", "readyReplicas", "updatedReplicas")]
        if counts != [workload["spec"]["replicas"]] * 3:
            return False
    latest = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - SECONDS_READY))
    for pod in read(namespace, "pods"):
        conditions = pod["status"].get("conditions", [])
        is_ready = any(
            it["type"] == "Ready" and it["status"] == "True" and it["lastTransitionTime"] <= latest for it in conditions
        )
        if "deletionTimestamp" in pod["metadata"] or not is_ready:
            return False
    return True


def eventually(condition: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + SECONDS_TO_RECOVER
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(5)
    return True


def check(namespace: str, commands: list[str], allowed: list[str], is_healthy: Callable[[], bool]) -> str:
    """Runs the commands, and returns what went wrong. Each changed field must match a pattern of `allowed`."""
    before = snapshot(namespace)
    for command in commands:
        result = subprocess.run(["bash", "-eo", "pipefail", "-c", command], capture_output=True, text=True)
        if result.returncode:
            return f"{command} failed: {result.stderr.strip()}"
    is_recovered = eventually(lambda: is_running(namespace) and is_healthy())
    after = snapshot(namespace)
    changed = sorted(path for path in before.keys() | after.keys() if before.get(path) != after.get(path))
    if others := [path for path in changed if not any(re.match(pattern, path) for pattern in allowed)]:
        return f"the undo also changed {', '.join(others)}"
    if not is_recovered:
        return "the workload did not recover"
    subprocess.check_output(["kubectl", "delete", "pods", "--all", "-n", namespace])
    if not eventually(lambda: is_running(namespace) and is_healthy()):
        return "the workload failed again after its pods were replaced"
    return ""

"""Compares `coxswain why -A` with `kubectl get pods -A` on a cluster of hollow nodes. `hack/bench why` starts it.

bench.py PODS ROUNDS
"""

import json
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator

PODS_PER_DEPLOYMENT = 100
DEPLOYMENTS_PER_NAMESPACE = 5
SECONDS_TO_START = 1800
# Each command, and its expected exit code.
COMMANDS = {"coxswain why -A": 3, "kubectl get pods -A": 0}


def kubectl(*arguments: str, stdin: str = "") -> str:
    return subprocess.check_output(["kubectl", *arguments], input=stdin, text=True)


def application(namespace: str, name: str, replicas: int, placement: dict) -> Iterator[dict]:
    """Yields a Service and a Deployment, with the container of the dashboard's benchmark."""
    probe, labels = {"httpGet": {"path": "/healthz", "port": 8080}}, {"app": name}
    container = {
        "name": "web",
        "image": "registry.example.com/shop/web:v1.24.3",
        "args": ["--listen=:8080", "--log-level=info"],
        "ports": [{"name": "http", "containerPort": 8080}],
        "readinessProbe": probe,
        "livenessProbe": probe,
        "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}},
    }
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container], **placement}}
    for version, kind, spec in [
        ("apps/v1", "Deployment", {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}),
        ("v1", "Service", {"selector": labels, "ports": [{"port": 8080}]}),
    ]:
        yield {"apiVersion": version, "kind": kind, "metadata": {"namespace": namespace, "name": name}, "spec": spec}


def populate(pods: int) -> None:
    """Creates that many healthy pods, and one that cannot be scheduled."""
    items = list(application("default", "misplaced", 1, {"nodeSelector": {"disk": "none"}}))
    for number, first in enumerate(range(0, pods, PODS_PER_DEPLOYMENT)):
        namespace = f"team-{number // DEPLOYMENTS_PER_NAMESPACE}"
        if number % DEPLOYMENTS_PER_NAMESPACE == 0:
            items.append({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}})
        replicas = min(PODS_PER_DEPLOYMENT, pods - first)
        items += application(namespace, f"web-{number}", replicas, {"nodeName": f"hollow-{number}"})
    # Unlike create, this survives a retry on an overloaded machine.
    kubectl("apply", "--server-side", "--validate=false", "-f", "-", stdin="\n".join(map(json.dumps, items)))
    deadline = time.monotonic() + SECONDS_TO_START
    while sum(map(int, kubectl("get", "deployments", "-A", "-o", "jsonpath={..availableReplicas}").split())) < pods:
        if time.monotonic() > deadline:
            sys.exit("the pods did not become ready")
        time.sleep(10)


def read_requests() -> float:
    """Counts the reads that the API server has served. An idle cluster only watches and writes."""
    pattern = r'^apiserver_request_total\{.*verb="(?:GET|LIST|CONNECT)".*\} (\S+)'
    return sum(map(float, re.findall(pattern, kubectl("get", "--raw", "/metrics"), re.MULTILINE)))


def measure(command: str) -> dict[str, float]:
    first, before = read_requests(), read_requests()
    result = subprocess.run(["/usr/bin/time", "-f", "%e %U %S %M", *command.split()], capture_output=True, text=True)
    if result.returncode != COMMANDS[command] or "misplaced" not in result.stdout:
        sys.exit(f"{command} did not report the broken pod:\n{result.stdout}{result.stderr}")
    seconds, user, system, kib = map(float, result.stderr.split()[-4:])
    # Reading the metrics is a request too.
    requests = read_requests() - before - (before - first)
    return {"seconds": seconds, "cpu_seconds": user + system, "peak_rss_mib": kib / 1024, "requests": requests}


def main(pods: int, rounds: int) -> None:
    populate(pods)
    samples = [{command: measure(command) for command in COMMANDS} for _ in range(rounds)]
    why, baseline = (
        {key: statistics.median(sample[command][key] for sample in samples) for key in samples[0][command]}
        for command in COMMANDS
    )
    ratio = {key: why[key] / baseline[key] for key in why}
    for name, medians in zip([*COMMANDS, "ratio"], [why, baseline, ratio], strict=True):
        print(json.dumps({"name": name, "pods": pods} | {key: round(value, 2) for key, value in medians.items()}))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))

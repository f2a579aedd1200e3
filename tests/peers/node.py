"""Compares the kubelet and kube-proxy with upstream's, on a new local node with our control plane in each round."""

import json
import os
import random
import shutil
import statistics
import subprocess
import time
from functools import partial
from pathlib import Path

import measure

PODS = "/api/v1/namespaces/default/pods"
DIR = Path("cluster").absolute()
CRUN = "/opt/coxswain-crun/usr/bin"
SLOW_PODS = 6


def pod(name: str, delay: float) -> dict:
    container = {
        "name": "web",
        "image": "nginx:debian",
        "command": ["sh", "-c", f"sleep {delay}; exec httpd -f -p 8080 -h /etc"],
        "readinessProbe": {"tcpSocket": {"port": 8080}},
    }
    return {"metadata": {"name": name}, "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}}


def start(delays: dict[str, float]) -> dict[str, float]:
    """Creates pods that listen after these delays. Returns the seconds until each was Ready."""
    api, watcher = (measure.Api(DIR / "admin.conf") for _ in range(2))
    events, ready = watcher.send("GET", f"{PODS}?watch=true"), {}
    started = time.monotonic()
    for name, delay in delays.items():
        api.call("POST", PODS, pod(name, delay))
    while len(ready) < len(delays):
        seen = json.loads(events.readline())["object"]
        name, statuses = seen["metadata"]["name"], seen["status"].get("containerStatuses", [])
        if name in delays and any(status["ready"] for status in statuses):
            ready.setdefault(name, time.monotonic() - started)
    return ready


def run(programs: Path, has_crun: bool) -> measure.Rows:
    env = os.environ | {"PATH": (f"{CRUN}:" if has_crun else "") + os.environ["PATH"]}
    coxswain = partial(subprocess.check_output, env=env)
    command = [programs / "coxswain", f"--dir={DIR}"]
    # Upstream's kube-proxy would change a setting of the whole machine.
    coxswain([*command, "up", "--kubernetes-version=1.36", "--extra-arg=kube-proxy=--conntrack-max-per-core=0"])
    try:
        if (DIR / "nodes/node-1/use-crun").exists() != has_crun:
            raise RuntimeError("the node has the wrong runtime: crun must work, and must not be installed on the host")
        coxswain([*command, "image", "load", "docker.tar"])
        components = json.loads(coxswain([*command, "status", "-o", "json"]))["components"]
        kubelet = measure.Process(next(each["pid"] for each in components if each["name"] == "node-1.kubelet"))
        seeded = random.Random(1)
        delays = {f"slow-{number}": seeded.uniform(0.3, 5) for number in range(SLOW_PODS)}
        waits = [start({name: delay})[name] - delay for name, delay in delays.items()]
        machine, own = measure.machine_cpu_ms(), kubelet.cpu_ms()
        burst = start({f"burst-{number}": 0 for number in range(args.pods)})
        rows = {
            "one pod Ready, less its program's start, s": statistics.median(waits),
            f"{args.pods} pods Ready, s": max(burst.values()),
            "the machine's CPU per start, ms": (measure.machine_cpu_ms() - machine) / args.pods,
            "the kubelet's CPU per start, ms": (kubelet.cpu_ms() - own) / args.pods,
        }
        time.sleep(15)
        rows["the kubelet's idle CPU, %"] = kubelet.idle_percent(args.seconds)
        return rows | {"the kubelet's memory, MiB": kubelet.memory_mib()}
    finally:
        coxswain([*command, "down", "--wipe"])


def upstream_programs() -> Path:
    """`coxswain` runs the programs that are beside it."""
    programs = Path("programs").absolute()
    programs.mkdir()
    for name in ["coxswain", "pause", *(path.name for path in args.bin.glob("kube-*") if not path.suffix)]:
        shutil.copy((args.peer if name == "kube-proxy" else args.bin) / name, programs)
    shutil.copy(args.peer / "kubelet", programs / "upstream-kubelet")
    shutil.copy(Path(__file__).with_name("kubelet.sh"), programs / "kubelet")
    return programs


parser = measure.parser(__doc__)
parser.add_argument("--pods", type=int, default=94, choices=range(1, 105), metavar="N", help="at once (default: 94)")
args = parser.parse_args()
sides = {
    "ours": partial(run, args.bin, has_crun=True),
    "ours with runc": partial(run, args.bin, has_crun=False),
    "upstream with runc": partial(run, upstream_programs(), has_crun=False),
}
measure.compare("node", args.rounds, sides)

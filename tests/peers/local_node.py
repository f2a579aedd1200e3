"""A local cluster of one node, which runs our kubelet and kube-proxy or upstream's."""

import argparse
import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import images
import measure

PODS = "/api/v1/namespaces/default/pods"
DIR = Path("cluster").absolute()
KUBECONFIG = DIR / "admin.conf"
CRUN = "/opt/coxswain-crun/usr/bin"


def pod(name: str, delay: float = 0) -> dict:
    """A pod that serves /tmp over HTTP after so many seconds."""
    container = {
        "name": "web",
        "image": "nginx:debian",
        "command": ["sh", "-c", f"sleep {delay}; exec httpd -f -p 8080 -h /tmp"],
        "readinessProbe": {"tcpSocket": {"port": 8080}},
    }
    return {"metadata": {"name": name}, "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}}


def start(pods: list[dict]) -> float:
    """Creates the pods, and returns the seconds until all were Ready."""
    api, watcher = (measure.Api(KUBECONFIG) for _ in range(2))
    events, pending = watcher.send("GET", f"{PODS}?watch=true"), {each["metadata"]["name"] for each in pods}
    started = time.monotonic()
    for each in pods:
        api.call("POST", PODS, each)
    while pending:
        seen = json.loads(events.readline())["object"]
        if any(status["ready"] for status in seen["status"].get("containerStatuses", [])):
            pending.discard(seen["metadata"]["name"])
    return time.monotonic() - started


@contextmanager
def cluster(programs: Path, has_crun: bool) -> Iterator[measure.Process]:
    """Yields the kubelet."""
    env = os.environ | {"PATH": (f"{CRUN}:" if has_crun else "") + os.environ["PATH"]}
    coxswain = partial(subprocess.check_output, env=env)
    command = [programs / "coxswain", f"--dir={DIR}"]
    # Upstream's kube-proxy would change a setting of the whole machine.
    flags = ["--kubernetes-version=1.36", "--extra-arg=kube-proxy=--conntrack-max-per-core=0", "--config=-"]
    coxswain([*command, "up", *flags], input=f"registries: {{'localhost:{images.PORT}': {{}}}}".encode())
    try:
        if (DIR / "nodes/node-1/use-crun").exists() != has_crun:
            raise RuntimeError("the node has the wrong runtime: crun must work, and must not be installed on the host")
        coxswain([*command, "image", "load", "docker.tar"])
        components = json.loads(coxswain([*command, "status", "-o", "json"]))["components"]
        yield measure.Process(next(each["pid"] for each in components if each["name"] == "node-1.kubelet"))
    finally:
        coxswain([*command, "down", "--wipe"])


def upstream_programs(args: argparse.Namespace) -> Path:
    """`coxswain` runs the programs that are beside it."""
    programs = Path("programs").absolute()
    programs.mkdir()
    for name in ["coxswain", "pause", *(path.name for path in args.bin.glob("kube-*") if not path.suffix)]:
        shutil.copy((args.peer if name == "kube-proxy" else args.bin) / name, programs)
    shutil.copy(args.peer / "kubelet", programs / "upstream-kubelet")
    shutil.copy(Path(__file__).with_name("kubelet.sh"), programs / "kubelet")
    return programs


def side(run: Callable[[measure.Process], measure.Rows], programs: Path, has_crun: bool) -> Callable[[], measure.Rows]:
    """Returns a function that runs one round on a new cluster."""

    def one_round() -> measure.Rows:
        with cluster(programs, has_crun) as kubelet:
            return run(kubelet)

    return one_round

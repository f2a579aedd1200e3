"""Switches the nodes of a new local cluster from containerd to CRI-O or Docker."""

import json
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

import offline
from cluster import RESTART_SECONDS, Cluster

# Where nodes see the directory with the runtime's programs.
PROGRAMS = "/opt/runtime"
RUNC = "/etc/wrapped-runc"
CRIO_CONFIG = f"""[crio]
storage_driver = "overlay"

[crio.runtime]
cgroup_manager = "cgroupfs"
default_runtime = "runc"
pinns_path = "{PROGRAMS}/pinns"

[crio.runtime.runtimes.runc]
runtime_path = "{RUNC}"
monitor_cgroup = "pod"
"""
# Neither has a counterpart of containerd's restrict_oom_score_adj, for hosts where root cannot lower OOM scores.
RESTRICT_OOM_SCORES = r"""for word in "$@"; do
    [ "$last" != --bundle ] || sed -i -E 's/("oomScoreAdj": ?)-[0-9]+/\10/' "$word/config.json"
    last="$word"
done
"""


@dataclass(frozen=True)
class Runtime:
    name: str
    programs: Path
    socket: str
    command: list[str]
    # By their paths in the node's /etc.
    files: dict[str, str]


def registries(stand_ins: bool) -> str:
    text = 'unqualified-search-registries = ["docker.io"]\n'
    for name in ("registry.k8s.io", "docker.io") if stand_ins else ():
        location = f"{offline.ADDRESS}:{offline.REGISTRY_PORT}"
        text += f'[[registry]]\nprefix = "{name}"\nlocation = "{location}"\ninsecure = true\n'
    return text


def crio(programs: Path, stand_ins: bool) -> Runtime:
    files = {
        "crio/crio.conf": CRIO_CONFIG,
        "containers/policy.json": '{"default": [{"type": "insecureAcceptAnything"}]}',
        "containers/registries.conf": registries(stand_ins),
    }
    return Runtime("CRI-O", programs, "/run/crio/crio.sock", [f"{PROGRAMS}/crio"], files)


def docker(programs: Path, stand_ins: bool) -> Runtime:
    config: dict[str, object] = {"runtimes": {"wrapped": {"path": RUNC}}, "default-runtime": "wrapped"}
    files = {}
    if stand_ins:
        # Docker has mirrors only for docker.io.
        config["registry-mirrors"] = [f"http://{offline.ADDRESS}"]
        config["insecure-registries"] = [f"{offline.ADDRESS}/32"]
        files["hosts"] = f"127.0.0.1 localhost\n::1 localhost\n{offline.ADDRESS} registry.k8s.io\n"
    files["docker/daemon.json"] = json.dumps(config)
    script = f"""export PATH={PROGRAMS}:$PATH
        dockerd --containerd /run/containerd/containerd.sock &
        until docker info >/dev/null 2>&1; do sleep 1; done
        exec cri-dockerd"""
    return Runtime("Docker", programs, "/run/cri-dockerd.sock", ["sh", "-c", script], files)


def start(cluster: Cluster, runtime: Runtime, can_lower_oom_scores: bool) -> None:
    """Starts the runtime in each node, and waits until the kubelets use it. It exits with its node."""
    for node in sorted((cluster.dir / "nodes").iterdir()):
        for name, text in runtime.files.items():
            path = node / "root/etc" / name
            path.parent.mkdir(exist_ok=True)
            path.write_text(text)
        runc = node / f"root{RUNC}"
        runc.write_text(f'#!/bin/sh\n{"" if can_lower_oom_scores else RESTRICT_OOM_SCORES}exec runc "$@"\n')
        runc.chmod(0o755)
        switch(cluster, node, runtime)


def switch(cluster: Cluster, node: Path, runtime: Runtime) -> None:
    log = cluster.dir / f"log/{node.name}.runtime.log"
    with log.open("w") as out:
        command = [*cluster.command, "node", "exec", node.name, *runtime.command]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True)
    config = node / "kubelet.yaml"
    config.write_text(config.read_text().replace("/run/containerd/containerd.sock", runtime.socket))
    cluster.reconfigure(f"{node.name}.kubelet", config, "")
    deadline = time.monotonic() + RESTART_SECONDS
    while f"{runtime.name.lower()}://" not in cluster.kubectl("get", "node", node.name, "-o", "wide"):
        if process.poll() is not None or time.monotonic() > deadline:
            raise RuntimeError(f"{node.name} does not report {runtime.name}:\n{log.read_text()[-2000:]}")
        time.sleep(1)

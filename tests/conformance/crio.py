"""Switches the nodes of a new local cluster from containerd to CRI-O."""

import subprocess
import time
from pathlib import Path

import offline
from cluster import RESTART_SECONDS, Cluster

# Where nodes see the directory with crio and pinns.
PROGRAMS = "/opt/cri-o"
CONFIG = f"""[crio]
storage_driver = "overlay"

[crio.runtime]
cgroup_manager = "cgroupfs"
default_runtime = "runc"
pinns_path = "{PROGRAMS}/pinns"

[crio.runtime.runtimes.runc]
runtime_path = "/etc/crio/runc"
monitor_cgroup = "pod"
"""
# CRI-O has no counterpart of containerd's restrict_oom_score_adj, for hosts where root cannot lower OOM scores.
RESTRICT_OOM_SCORES = r"""for word in "$@"; do
    [ "$last" != --bundle ] || sed -i -E 's/("oomScoreAdj": ?)-[0-9]+/\10/' "$word/config.json"
    last="$word"
done
"""


def registries(stand_ins: bool) -> str:
    text = 'unqualified-search-registries = ["docker.io"]\n'
    for name in ("registry.k8s.io", "docker.io") if stand_ins else ():
        location = f"{offline.ADDRESS}:{offline.REGISTRY_PORT}"
        text += f'[[registry]]\nprefix = "{name}"\nlocation = "{location}"\ninsecure = true\n'
    return text


def start(cluster: Cluster, stand_ins: bool, can_lower_oom_scores: bool) -> None:
    """Starts CRI-O in each node, and waits until the kubelets use it. It exits with its node."""
    files = {
        "crio/crio.conf": CONFIG,
        "crio/runc": f'#!/bin/sh\n{"" if can_lower_oom_scores else RESTRICT_OOM_SCORES}exec runc "$@"\n',
        "containers/policy.json": '{"default": [{"type": "insecureAcceptAnything"}]}',
        "containers/registries.conf": registries(stand_ins),
    }
    for node in sorted((cluster.dir / "nodes").iterdir()):
        for name, text in files.items():
            path = node / "root/etc" / name
            path.parent.mkdir(exist_ok=True)
            path.write_text(text)
        (node / "root/etc/crio/runc").chmod(0o755)
        switch(cluster, node)


def switch(cluster: Cluster, node: Path) -> None:
    log = cluster.dir / f"log/{node.name}.crio.log"
    with log.open("w") as out:
        command = [*cluster.command, "node", "exec", node.name, f"{PROGRAMS}/crio"]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True)
    config = node / "kubelet.yaml"
    config.write_text(config.read_text().replace("/run/containerd/containerd.sock", "/run/crio/crio.sock"))
    cluster.reconfigure(f"{node.name}.kubelet", config, "")
    deadline = time.monotonic() + RESTART_SECONDS
    while "cri-o://" not in cluster.kubectl("get", "node", node.name, "-o", "wide"):
        if process.poll() is not None or time.monotonic() > deadline:
            raise RuntimeError(f"{node.name} does not report CRI-O:\n{log.read_text()[-2000:]}")
        time.sleep(1)

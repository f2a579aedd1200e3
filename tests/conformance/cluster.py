"""The local cluster that the suite runs on."""

import ipaddress
import json
import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

import offline

RESTART_SECONDS = 120
CLIENT_ADDRESS = "198.18.0.2"
TEST_HANDLER = """
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.test-handler]
  runtime_type = "io.containerd.runc.v2"
"""


class Cluster:
    def __init__(self, programs: Path, work: Path) -> None:
        self.work, self.dir = work, work / "cluster"
        self.kubeconfig = self.dir / "admin.conf"
        self.mounts: list[str] = []
        self.kubeadm_security = False
        self.kubernetes_version = "1.36"
        self.command = [str(programs / "coxswain"), f"--dir={self.dir}"]

    def up(self, nodes: int, proxy_mode: str, stand_ins: bool, dual_stack: bool, extra_args: list[str]) -> None:
        # Specs reach kube-proxy through localhost.
        proxy = [f"proxy-mode={proxy_mode}", "healthz-bind-address=0.0.0.0:10256", "metrics-bind-address=0.0.0.0:10249"]
        extra = [f"kube-proxy=--{flag}" for flag in proxy]
        flags = [f"--nodes={nodes}", f"--kubernetes-version={self.kubernetes_version}"]
        flags += ["--dual-stack"] if dual_stack else []
        flags += ["--kubeadm-security"] if self.kubeadm_security else []
        flags += [f"--mount={mount}" for mount in self.mounts]
        if stand_ins:
            resolv_conf = self.work / "resolv.conf"
            resolv_conf.write_text(f"nameserver {offline.ADDRESS}\n")
            extra.append(f"kube-dns=--resolv-conf={resolv_conf}")
            flags.append(f"--mount={resolv_conf}:/etc/resolv.conf:ro")
            for registry in ("registry.k8s.io", "docker.io"):
                flags.append(f"--registry-mirror={registry}=http://{offline.ADDRESS}:{offline.REGISTRY_PORT}")
        flags += [f"--extra-arg={flag}" for flag in extra + extra_args]
        subprocess.run([*self.command, "up", *flags], check=True, stdout=subprocess.DEVNULL)

    def prepare_wide(self, manifests: Path) -> None:
        """Adds what upstream's test clusters have: zones, a second runtime handler, log queries, and add-ons."""
        self.route_load_balancers()
        self.publish_cluster_info()
        for node in sorted((self.dir / "nodes").iterdir()):
            self.kubectl("label", "node", node.name, f"topology.kubernetes.io/zone={node.name.replace('node', 'zone')}")
            self.reconfigure(f"{node.name}.containerd", node / "containerd/config.toml", TEST_HANDLER)
            # Specs look for the handler in this file.
            shutil.copy(node / "containerd/config.toml", node / "root/etc/containerd/config.toml")
            self.reconfigure(f"{node.name}.kubelet", node / "kubelet.yaml", "enableSystemLogQuery: true\n")
        if manifests.is_dir():
            self.kubectl("apply", "--server-side", "-Rf", str(manifests))

    def kubectl(self, *arguments: str) -> str:
        return subprocess.check_output(["kubectl", f"--kubeconfig={self.kubeconfig}", *arguments], text=True)

    def publish_cluster_info(self) -> None:
        """Creates kubeadm's discovery ConfigMap, which the bootstrap signer signs."""
        clusters = json.loads(self.kubectl("config", "view", "--flatten", "-o", "jsonpath={.clusters}"))
        config = json.dumps({"apiVersion": "v1", "kind": "Config", "clusters": clusters})
        self.kubectl("create", "configmap", "cluster-info", "-n", "kube-public", f"--from-literal=kubeconfig={config}")

    def route_load_balancers(self) -> None:
        """Makes the suite an external client. Specs take a source in the nodes' network for a masqueraded one."""
        record = json.loads((self.dir / "cluster.json").read_text())
        *_, pool = ipaddress.ip_network(record["node_subnet"]).subnets(new_prefix=26)
        for command in (f"address add {CLIENT_ADDRESS}/32", f"route add {pool} src {CLIENT_ADDRESS}"):
            subprocess.run(["ip", *command.split(), "dev", f"cox{record['index']}"], check=True)

    def pid(self, component: str) -> int | None:
        status = json.loads(subprocess.run([*self.command, "status", "-o", "json"], stdout=subprocess.PIPE).stdout)
        return next((each["pid"] for each in status["components"] if each["name"] == component), None)

    def reconfigure(self, component: str, config: Path, addition: str) -> None:
        """Appends to a component's configuration, stops it, and waits for the supervisor to restart it."""
        config.write_text(config.read_text() + addition)
        if old := self.pid(component):
            os.kill(old, signal.SIGTERM)
        deadline = time.monotonic() + RESTART_SECONDS
        while self.pid(component) in (old, None):
            if time.monotonic() > deadline:
                raise RuntimeError(f"{component} did not restart")
            time.sleep(0.5)

    def detach_loop_devices(self) -> None:
        """Interrupted storage specs leave loop devices. Their paths are a node's, so they are matched by inode."""
        listing = subprocess.check_output(["losetup", "--list", "-nO", "NAME,BACK-MAJ:MIN,BACK-INO"], text=True)
        if not listing:
            return
        find = ["find", str(self.dir), "-xdev", "-type", "f", "-printf", "%i\n"]
        inodes, disk = set(subprocess.run(find, capture_output=True, text=True).stdout.split()), self.dir.stat().st_dev
        for name, device, inode in map(str.split, listing.splitlines()):
            if device == f"{os.major(disk)}:{os.minor(disk)}" and inode in inodes:
                subprocess.run(["losetup", "--detach", name])

    def remove(self, logs: Path) -> None:
        """Deletes the cluster, if there is one, and keeps its logs."""
        if not (self.dir / "cluster.json").exists():
            return
        try:
            self.detach_loop_devices()
            shutil.copytree(self.dir / "log", logs, dirs_exist_ok=True)
        finally:
            wipe = [*self.command, "down", "--wipe"]
            subprocess.run(wipe, check=True, stdout=subprocess.DEVNULL, start_new_session=True)

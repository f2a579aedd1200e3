"""The cluster and its workloads: setup, waiting for recovery, and reading back the data."""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

import workloads
from checker import select
from machines import Failure, Machines, eventually, require
from observers import History, Observers, read_rows
from schedule import CONTROL_PLANES, HOSTS, WORKERS

# By default, a node keeps its disk-pressure taint for the whole five minutes in which writes must resume.
CONFIGURATION = """apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
failSwapOn: false
evictionPressureTransitionPeriod: 30s
shutdownGracePeriod: 30s
shutdownGracePeriodCriticalPods: 10s
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
"""
PROVISION = """mkdir -p /var/log/journal; journalctl --flush
systemctl add-wants multi-user.target dbus.service systemd-logind.service systemd-journal-flush.service
systemctl start dbus systemd-logind"""
FIRST_PORT = 30000


class Environment:
    def __init__(self, machines: Machines, history: History) -> None:
        self.machines, self.history, self.observers = machines, history, Observers(history)
        # The node port of each replica, and the host and path of its volume.
        self.ports: dict[str, int] = {}
        self.volumes: dict[str, tuple[str, str]] = {}
        # The workers that the old release joined. They follow a new address only after `kubeadm change-address`.
        self.fixed_addresses: set[str] = set()

    @contextmanager
    def recording(self, step: str) -> Iterator[None]:
        """Records a failure and lets the run continue."""
        try:
            yield
        except Exception as error:
            self.history.add("error", message=f"{step}: {error if isinstance(error, Failure) else repr(error)}")

    def operate(self, host: str, command: str) -> str:
        """Runs an operator's command, and logs each failure before trying again."""

        def attempt() -> str:
            try:
                return self.machines.sh(host, command)
            except Failure as failure:
                self.history.log(f"  attempt failed {failure}")
                raise

        self.history.log(f"  {host}: {command.partition(' --token')[0]}")
        return eventually(attempt)

    def join(self, host: str) -> None:
        command = "kubeadm token create --print-join-command"
        if host in CONTROL_PLANES:
            command += " --certificate-key $(kubeadm init phase upload-certs --upload-certs | tail -n 1)"
        self.operate(host, self.machines.retry("cp-1", command))

    def install(self, host: str, package: str) -> None:
        self.machines.sh(host, f"dpkg --force-unsafe-io --install /mnt/shared/{package}.deb")

    def create(self, package: str) -> None:
        machines = self.machines
        (machines.shared / "kubeadm.yaml").write_text(CONFIGURATION)
        (machines.shared / "probes").mkdir()
        for host in HOSTS:
            machines.create_disk(host)
            machines.boot(host)
            machines.sh(host, PROVISION)
            self.install(host, package)
            self.observers.start(self.observers.watch_probes, host, machines.shared / f"probes/{host}.reached")
        self.observers.start(self.observers.watch_processes, machines.cgroup_prefix)
        self.operate("cp-1", "kubeadm init --config /mnt/shared/kubeadm.yaml")
        self.apply(workloads.DENY_ALL)
        for host in HOSTS[1:]:
            self.join(host)
        if package == "old":
            self.fixed_addresses.update(WORKERS)
        self.apply(workloads.probes("denied") + workloads.probes("open"))
        self.add_database("main", HOSTS)

    def set_virtual_ip(self, value: str) -> None:
        (self.machines.shared / "virtual-ip.yaml").write_text(f"{CONFIGURATION}virtualIP: {value}\n")
        for host in CONTROL_PLANES:
            self.operate(host, "kubeadm upgrade apply --config /mnt/shared/virtual-ip.yaml")

    def apply(self, manifest: str) -> None:
        self.machines.kubectl("apply -f -", manifest)

    def add_database(self, name: str, hosts: Sequence[str], replicas: int | None = None) -> str:
        """Returns the manifest once every replica has acknowledged a row. By default, each host has one."""
        self.history.log(f"  creating the database {name}")
        first_port, replicas = FIRST_PORT + len(self.ports), replicas or len(hosts)
        manifest = workloads.database(name, hosts, first_port, replicas)
        self.apply(manifest)
        for i in range(replicas):
            self.ports[f"{name}/db-{i}"] = first_port + i
            self.observers.start(self.observers.write_rows, f"{name}/db-{i}", first_port + i, self.machines.addresses)
        self.settle()
        self.audit()
        return manifest

    def objects(self, kinds: str) -> list[dict]:
        return json.loads(self.machines.kubectl(f"get -A {kinds} -o json"))["items"]

    def settle(self) -> None:
        """Waits until every replica accepts writes, all hosts' pods reach each other, and everything is Ready."""
        began = self.history.now()

        def check() -> None:
            events = self.history.since(began)
            silent = set(self.ports) - {ack["db"] for ack in select(events, "ack") if ack["sent"] > began}
            require(not silent, f"no writes to {sorted(silent)}")
            paths = {(event["source"], event["host"]) for event in select(events, "reached")}
            broken = [(a, b) for a in HOSTS for b in HOSTS if (a, b) not in paths]
            require(not broken, f"no pod traffic between {broken}")
            ready = [
                item["metadata"]["name"]
                for item in self.objects("nodes,pods")
                for condition in item["status"].get("conditions", [])
                if (condition["type"], condition["status"]) == ("Ready", "True")
                and "deletionTimestamp" not in item["metadata"]
            ]
            # Each host has a Node, an open pod and a denied pod.
            require(len(ready) == 3 * len(HOSTS) + len(self.ports), f"only these are Ready: {ready}")

        eventually(check)

    def audit_volumes(self) -> None:
        """Looks on the hosts' disks. A replica without a pod or a PV is expected at its last known path."""
        items = self.objects("pv,pods")
        nodes = {
            "{namespace}/{name}".format(**item["metadata"]): item["spec"].get("nodeName")
            for item in items
            if item["kind"] == "Pod"
        }
        for spec in (item["spec"] for item in items if item["status"].get("phase") == "Bound"):
            db = "{namespace}/{name}".format(**spec["claimRef"]).replace("/data-", "/")
            if nodes.get(db):
                self.volumes[db] = nodes[db], (spec.get("local") or spec["hostPath"])["path"]
        for db, (host, path) in self.volumes.items():
            volume = self.machines.work / f"{host}/upper{path}"
            # A limited volume is an image file.
            exists = volume.is_file() or (volume / "data/PG_VERSION").exists()
            self.history.add("volume", db=db, path=f"{host}:{path}", exists=exists)

    def audit(self) -> None:
        with self.recording("checking the volumes"):
            self.audit_volumes()
        for db, port in self.ports.items():
            with self.recording(f"reading {db}"):
                began = self.history.now()
                rows = eventually(partial(read_rows, self.machines.addresses["cp-1"], port), 120)
                self.history.add("rows", db=db, began=began, rows=rows)

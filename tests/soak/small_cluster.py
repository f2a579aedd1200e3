"""A cluster of one control-plane node and its workers with default settings, and databases under writes."""

import json
import re
from collections.abc import Sequence

import workloads
from checker import select
from machines import Failure, Machines, eventually, require, shell
from observers import PSQL, History, Observers, connection, read_rows
from schedule import HOSTS

CONFIGURATION = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nfailSwapOn: false\n"
BACKUP = "kubeadm scheduled-backups run"
STORE = "/var/lib/coxswain-backups"
FIRST_PORT = 30100
BIN = workloads.POSTGRES / "bin"
# pgbench adds each amount to an account and to a teller in one transaction.
BALANCE = "select (select sum(abalance) from pgbench_accounts) - (select sum(tbalance) from pgbench_tellers)"


class SmallCluster:
    """Expects the package as new.deb in the shared directory. Without `disk`, the hosts share this machine's."""

    def __init__(self, machines: Machines, history: History, workers: Sequence[str], disk: str | None = "8G") -> None:
        self.machines, self.history, self.observers = machines, history, Observers(history)
        self.workers, self.disk = workers, disk
        self.ports: dict[str, int] = {}
        # For each database, the times between which acknowledged rows may have been lost.
        self.losses: dict[str, list[tuple[float, float]]] = {}

    def provision(self, host: str) -> None:
        if self.disk:
            self.machines.call("disk", host, self.disk)
        self.machines.boot(host)
        self.machines.sh(host, "dpkg --force-unsafe-io --install /mnt/shared/new.deb")

    def wipe(self, host: str) -> None:
        if host in self.machines.running:
            self.machines.power_off(host)
        self.machines.call("wipe", host)

    def join(self, host: str) -> None:
        self.provision(host)
        self.machines.sh(host, self.sh("kubeadm token create --print-join-command"))
        self.machines.kubectl(f"wait --for condition=Ready node/{host} --timeout 50s")

    def init(self, kubelet_settings: str = "") -> str:
        (self.machines.shared / "kubelet.yaml").write_text(CONFIGURATION + kubelet_settings)
        self.provision("cp-1")
        return self.sh("kubeadm init --config /mnt/shared/kubelet.yaml")

    def sh(self, script: str, host: str = "cp-1") -> str:
        return self.machines.sh(host, f"exec 2>&1\n{script}")

    def expect(self, script: str, *patterns: str, host: str = "cp-1") -> str:
        output = self.sh(script, host)
        for pattern in patterns:
            require(re.search(pattern, output), f"{script} did not print {pattern!r}:\n{output}")
        return output

    def get(self, arguments: str) -> dict:
        return json.loads(self.machines.kubectl(f"get {arguments} -o json"))

    def node_of(self, db: str) -> str:
        return self.get(f"-n {db} pod db-0")["spec"]["nodeName"]

    def volume_of(self, db: str, claim: str = "data-db-0") -> str:
        return self.get(f"-n {db} pvc {claim}")["spec"]["volumeName"]

    def url(self, db: str) -> str:
        return connection(self.machines.addresses["cp-1"], self.ports[db])

    def add_database(
        self, db: str, storage_class: str, size: str = "512Mi", scale: int = 1, load: str = "--rate 20"
    ) -> None:
        """Starts a client that numbers its rows, and pgbench."""
        port = self.ports[db] = FIRST_PORT + len(self.ports)
        self.machines.kubectl("apply -f -", workloads.split_database(db, storage_class, size, port))
        eventually(lambda: shell(f"{BIN}/pgbench --initialize --quiet --scale {scale} '{self.url(db)}'"))
        self.observers.start(self.observers.write_rows, db, port, dict.fromkeys(HOSTS, self.machines.addresses["cp-1"]))

        def run_pgbench() -> None:
            while not self.observers.stopping.wait(0.2):
                shell(f"timeout 20 {BIN}/pgbench --no-vacuum --time 5 {load} '{self.url(db)}' || true")

        self.observers.start(run_pgbench)
        self.await_write(db)

    def await_write(self, db: str) -> None:
        began = self.history.now()

        def check() -> None:
            acks = select(self.history.since(began), "ack")
            require(any(ack["db"] == db and ack["sent"] > began for ack in acks), f"no writes to {db}")

        eventually(check)

    def back_up(self) -> float:
        """Returns the time before which every acknowledged row must be in the backup."""
        began = self.history.now()
        for line in self.sh(BACKUP).splitlines():
            self.history.log(f"    {line}")
        return began

    def check(self, lost_since: float | None = None) -> None:
        """Fails unless each database takes writes, is intact, and has all rows but those since `lost_since`."""
        restored = self.history.now()
        for db, port in self.ports.items():
            self.await_write(db)
            losses = self.losses.setdefault(db, [])
            losses += [] if lost_since is None else [(lost_since, restored)]
            acks = [ack for ack in select(self.history.since(), "ack") if ack["db"] == db]
            expected = {ack["row"] for ack in acks if not any(start <= ack["at"] <= end for start, end in losses)}
            missing = expected - set(read_rows(self.machines.addresses["cp-1"], port))
            require(not missing, f"{db} lost the acknowledged rows {sorted(missing)}")
            shell(f"{BIN}/pg_amcheck --install-missing --heapallindexed '{self.url(db)}'")
            require(shell(f"{' '.join(PSQL)} '{self.url(db)}' -c '{BALANCE}'") == "0\n", f"{db} has half a transaction")
            self.history.log(f"  {db} on {self.node_of(db)} has all {len(expected)} rows, and passes pg_amcheck")

    def crashes(self, command: str, step: int) -> bool:
        """Runs the command so that it dies after that many further steps. Returns whether it got that far."""
        try:
            self.sh(f"FAILPOINTS='volume-move={step}*off->return' {command}")
        except Failure as failure:
            require(": exit 137" in str(failure), str(failure))
            return True
        return False

    def remove(self) -> None:
        self.observers.stop()
        self.machines.prelude = ""
        for host in ("cp-1", *self.workers):
            self.wipe(host)

"""Each function injects one kind of fault, confirms that it took effect, and repairs it."""

import itertools
import json
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial

import workloads
from environment import Environment
from machines import WAIT_SECONDS, address, eventually, require, shell
from schedule import CONTROL_PLANES, HOSTS, Fault

# More than two of the intervals at which a kubelet looks for volumes to reclaim.
ORPHAN_SECONDS = 70
OFFLINE_BOOT_SECONDS = 20
VIRTUAL_IP = "172.31.0.100"


def kill(env: Environment, fault: Fault) -> None:
    """systemd does the repair. The dashboard and the virtual IP are off by default, so they are started first."""
    machines, unit = env.machines, fault.kind.removeprefix("kill-")
    pid, killed = f"systemctl show -P MainPID {unit}", {}
    if unit == "kube-virtual-ip":
        env.set_virtual_ip(VIRTUAL_IP)
    for host in fault.hosts:
        if unit == "kube-dashboard":
            machines.retry(host, f"systemctl start {unit}")
        killed[host] = int(machines.retry(host, f"{pid}; systemctl kill --kill-who=main --signal=KILL {unit}"))
    repaired(env, fault)
    for host in fault.hosts:
        machines.retry(host, f"test $({pid}) != {killed[host]}; systemctl is-active {unit}")
    if unit == "kube-virtual-ip":
        machines.kubectl(f"--server https://{VIRTUAL_IP}:6443 get nodes")
        env.set_virtual_ip("none")


def repaired(env: Environment, fault: Fault, prefix: str = "") -> None:
    env.history.add("repair", fault=fault.kind, dbs=[db for db in env.ports if db.startswith(prefix)])


@contextmanager
def dropping(matches: Iterable[str]) -> Iterator[None]:
    """Drops matching packets between hosts. The clients still reach every host."""
    try:
        shell("\n".join(f"iptables -w -A FORWARD -m physdev {match} -j DROP" for match in matches))
        yield
    finally:
        shell("iptables -w -F FORWARD")


def partition(env: Environment, fault: Fault) -> None:
    """Separates the fault's hosts from the others, or every host from every other."""
    pairs = list(itertools.permutations(HOSTS, 2))
    if fault.kind == "partition":
        pairs = [(a, b) for a, b in pairs if (a in fault.hosts) != (b in fault.hosts)]
    with dropping(f"--physdev-in {a} --physdev-out {b}" for a, b in pairs):
        env.machines.sh(pairs[0][0], f"! timeout 3 bash -c ': </dev/tcp/{address(pairs[0][1])}/10250'")
        time.sleep(fault.seconds)
    repaired(env, fault)


def power_cut(env: Environment, fault: Fault) -> None:
    """The hosts boot without access to other API servers or store members, so they cannot read policies at first."""
    for host in fault.hosts:
        env.machines.power_off(host)
    time.sleep(fault.seconds)
    ports = "-p tcp -m multiport --ports 6443,2379,2380"
    with dropping(f"--physdev-in {host} {ports}" for host in fault.hosts):
        for host in fault.hosts:
            env.machines.boot(host)
        time.sleep(OFFLINE_BOOT_SECONDS)
    repaired(env, fault)


def reboot(env: Environment, fault: Fault) -> None:
    [host] = fault.hosts
    with env.recording(f"shutting down {host}"):
        env.machines.sh(host, "systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl reboot")
        env.machines.running[host].wait(WAIT_SECONDS)
    env.machines.power_off(host)
    time.sleep(fault.seconds)
    repaired(env, fault)
    env.machines.boot(host)


def drain(env: Environment, fault: Fault) -> None:
    [host] = fault.hosts
    with env.recording(f"draining {host}"):
        env.operate("cp-1", f"kubectl drain {host} --ignore-daemonsets --timeout=180s")
        env.machines.sh(host, "! pgrep --exact postgres")
        time.sleep(fault.seconds)
    env.machines.kubectl(f"uncordon {host}")
    repaired(env, fault)


def full_disk(env: Environment, fault: Fault) -> None:
    """Fills the file system that holds the host's volumes, store, images and logs, and takes any space it frees."""
    disk = env.machines.work / fault.hosts[0]
    require(disk.is_mount(), f"{disk} is not a separate file system")
    deadline, available = time.monotonic() + fault.seconds, []
    try:
        while time.monotonic() < deadline:
            fill = f"fallocate -l $(( $(stat -f -c '%b * %S' {disk}) )) {disk}/filler || stat -f -c %a {disk}"
            available.append(int(shell(fill)))
            time.sleep(1)
    finally:
        (disk / "filler").unlink()
    repaired(env, fault)
    require(0 in available, f"the disk always had {min(available)} free blocks")


def upgrade(env: Environment, fault: Fault) -> None:
    for host in fault.hosts:
        env.install(host, "new")
        env.operate(host, "kubeadm upgrade apply")
        env.machines.retry(host, "cmp /proc/$(systemctl show -P MainPID kubelet)/exe /usr/lib/coxswain/kubelet")
    env.machines.kubectl("annotate --overwrite storageclass local local.coxswain.io/volume-type=local")
    repaired(env, fault)


def restore(env: Environment, fault: Fault) -> None:
    """Follows docs/backup-restore.md. The backup lacks one database, and has earlier pods of the other."""
    env.operate("cp-1", "kubeadm backup /mnt/shared/backup.tar")
    env.machines.kubectl("delete pods -n main --all")
    manifest = env.add_database("late", ["cp-1", "node-1"])
    for host in reversed(CONTROL_PLANES):
        env.operate(host, "kubeadm reset --force")
    env.operate("cp-1", "kubeadm restore /mnt/shared/backup.tar")
    require(not env.machines.kubectl("get namespace late --ignore-not-found"), "the store was not restored")
    for host in CONTROL_PLANES[1:]:
        env.operate("cp-1", f"kubeadm remove-node {host}")
    for host in CONTROL_PLANES[1:]:
        env.join(host)
    repaired(env, fault, "main/")
    env.machines.retry("node-1", "! pgrep --full 'cluster_name=[l]ate/'")
    time.sleep(ORPHAN_SECONDS)
    env.audit_volumes()
    env.apply(workloads.namespace("late"))
    for db, (host, _) in env.volumes.items():
        if db.startswith("late/"):
            with env.recording(f"adopting the volume of {db}"):
                env.apply(eventually(partial(adoption_manifest, env, host, db.replace("/", "/data-")), 60))
    env.apply(manifest)
    repaired(env, fault, "late/")


def adoption_manifest(env: Environment, host: str, claim: str) -> str:
    volumes = json.loads(env.machines.sh(host, "kubeadm volumes list -o json"))
    orphans = [volume for volume in volumes if volume["state"] == "Orphaned"]
    require([volume.get("claim") for volume in orphans] == [claim], f"{host} should have one orphan: {volumes}")
    return env.machines.sh(host, f"kubeadm volumes adopt {orphans[0]['name']}")


INJECTORS = {
    "upgrade": upgrade,
    "restore": restore,
    "partition": partition,
    "partition-all": partition,
    "reboot": reboot,
    "power-cut": power_cut,
    "drain": drain,
    "full-disk": full_disk,
}


def inject(env: Environment, fault: Fault) -> None:
    (kill if fault.kind.startswith("kill-") else INJECTORS[fault.kind])(env, fault)

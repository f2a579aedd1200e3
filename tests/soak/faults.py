"""Each function injects one kind of fault, confirms that it took effect, and repairs it."""

import itertools
import json
import re
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

import doctor
import volume_faults
import workloads
from environment import Environment
from machines import WAIT_SECONDS, Failure, eventually, require, shell
from schedule import CONTROL_PLANES, HOSTS, Fault, spare_address

# More than two of the intervals at which a kubelet looks for volumes to reclaim.
ORPHAN_SECONDS = 70
OFFLINE_BOOT_SECONDS = 20
VIRTUAL_IP = "172.31.0.100"
MIB = 1 << 20
BALLAST_BYTES = MIB // 2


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
        source, target = pairs[0]
        env.machines.sh(source, f"! timeout 3 bash -c ': </dev/tcp/{env.machines.addresses[target]}/10250'")
        doctor.hold(env, fault, doctor.partitioned(fault))
    repaired(env, fault)


def power_cut(env: Environment, fault: Fault) -> None:
    """The hosts boot without access to other API servers or store members, so they cannot read policies at first."""
    for host in fault.hosts:
        env.machines.power_off(host)
    doctor.hold(env, fault, doctor.lost(fault.hosts))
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
    doctor.hold(env, fault, doctor.lost([host]))
    repaired(env, fault)
    env.machines.boot(host)


def drain(env: Environment, fault: Fault) -> None:
    [host] = fault.hosts
    with env.recording(f"draining {host}"):
        env.operate("cp-1", f"kubectl drain {host} --ignore-daemonsets --timeout=180s")
        env.machines.sh(host, "! pgrep --exact postgres")
        doctor.hold(env, fault, {"cp-1": [f"warn +Cordons .*{host}"]})
    env.machines.kubectl(f"uncordon {host}")
    repaired(env, fault)


def full_disk(env: Environment, fault: Fault) -> None:
    """Fills the file system that holds the host's volumes, store, images and logs, and takes any space it frees."""
    [host] = fault.hosts
    disk, other = env.machines.work / host, next(other for other in CONTROL_PLANES if other != host)
    expected = {host: ["FAIL +DiskSpace .* is full"], other: [f"FAIL .*{host}.*([Dd]isk|no space left)"]}
    require(disk.is_mount(), f"{disk} is not a separate file system")
    deadline, available = time.monotonic() + fault.seconds, []
    try:
        with doctor.diagnosing(env, fault, expected):
            while time.monotonic() < deadline:
                fill = f"fallocate -l $(( $(stat -f -c '%b * %S' {disk}) )) {disk}/filler || stat -f -c %a {disk}"
                available.append(int(shell(fill)))
                time.sleep(1)
    finally:
        (disk / "filler").unlink()
    repaired(env, fault)
    require(0 in available, f"the disk always had {min(available)} free blocks")


def new_address(env: Environment, fault: Fault) -> None:
    """Follows docs/install.md. A worker that needs the command moves twice, and the second time must follow unaided."""
    machines, [host] = env.machines, fault.hosts
    machines.power_off(host)
    doctor.hold(env, fault, doctor.lost([host]))
    address = machines.addresses[host] = spare_address(machines.addresses[host], machines.addresses.values())
    env.history.log(f"  {host} boots at {address}")
    machines.boot(host)
    needs_command = host in env.fixed_addresses
    if needs_command:
        doctor.hold(env, fault, {host: ["FAIL +Address"]})
        env.operate(host, "kubeadm change-address")
        env.fixed_addresses.remove(host)
    repaired(env, fault)
    listed = f"""kubectl get node {host} -o jsonpath='{{..addresses[?(@.type=="InternalIP")].address}}'"""
    # The API server needs the new address in the Node, and in the kubelet's certificate.
    machines.retry("cp-1", f'test "$({listed})" = {address}; kubectl get --raw /api/v1/nodes/{host}/proxy/healthz')
    if needs_command:
        env.settle()
        new_address(env, fault)


@contextmanager
def store_quota_of(env: Environment, size: int) -> Iterator[None]:
    def on_each_member(script: str) -> None:
        for host in CONTROL_PLANES:
            env.operate(host, f"{script} /etc/default/kube-store; systemctl restart kube-store")

    try:
        on_each_member(f"echo ARGS=--quota-backend-bytes={size} >")
        yield
    finally:
        on_each_member("rm -f")


def fill_store(env: Environment, host: str, quota: int) -> list[str]:
    """Creates ConfigMaps from /root/ballast until the store refuses one. Returns those that were acknowledged."""
    created = []
    for name in (f"ballast-{i}" for i in range(2 * quota // BALLAST_BYTES)):
        try:
            env.machines.sh(host, f"kubectl create configmap -n ballast {name} --from-file=/root/ballast")
            created.append(name)
        except Failure as failure:
            if "database space exceeded" in str(failure):
                require(created, "the store was full before the first ConfigMap")
                return created
            env.history.log(f"  attempt failed {failure}")
    raise Failure(f"the store accepted {len(created)} ConfigMaps, and never reached its quota")


def store_quota(env: Environment, fault: Fault) -> None:
    """Lowers the quota, fills the store, and follows docs/recovery.md."""
    machines, [host], recover = env.machines, fault.hosts, "kubeadm recover quota"

    def verify(names: list[str]) -> None:
        read = "kubectl get configmap -n ballast $name -o jsonpath={.binaryData.ballast}"
        with env.recording("reading the acknowledged ConfigMaps"):
            machines.retry(host, f"for name in {' '.join(names)}; do {read} | base64 -d | cmp - /root/ballast; done")

    env.apply(workloads.namespace("ballast"))
    machines.sh(host, f"head -c {BALLAST_BYTES} /dev/urandom >/root/ballast")
    [used] = re.findall(r"([\d.]+) MiB in use", machines.retry(host, f"{recover} --dry-run"))
    # Half of this is left for ConfigMaps, so deleting them is enough.
    quota = int((2 * float(used) + 8) * MIB)
    with store_quota_of(env, quota):
        names = fill_store(env, host, quota)
        env.history.log(f"  the store is full after {len(names)} ConfigMaps")
        doctor.hold(env, fault, {host: ["FAIL +StoreQuota .*NOSPACE"]})
        try:
            env.history.log(f"  {host}: {recover}")
            machines.sh(host, recover)
        except Failure as failure:
            require("still too full" in str(failure), str(failure))
            verify(names)
            names, discarded = names[:1], " ".join(names[1:])
            env.operate(host, f"kubectl delete configmap -n ballast --ignore-not-found {discarded}")
            env.operate(host, recover)
        repaired(env, fault)
        verify(names)
        # The cluster must recover before the members are restarted with their usual quota.
        machines.kubectl("annotate --overwrite namespace ballast recovered=$(date +%s)")
        env.settle()
    machines.kubectl("delete configmaps -n ballast --all")


def fleet_upgrade(env: Environment, fault: Fault) -> None:
    """Follows docs/upgrade.md. One host loses power while its daemons run two releases, and no other restarts a pod."""
    machines, [victim], package = env.machines, fault.hosts, "/mnt/shared/newer.deb"

    def containers() -> set[str]:
        pods = [pod for pod in env.objects("pods") if pod["spec"].get("nodeName") != victim]
        return {status.get("containerID") for pod in pods for status in pod["status"].get("containerStatuses", [])}

    release = f"/opt/coxswain/{machines.sh('cp-1', f'dpkg-deb --field {package} Version').strip()}-"
    enable = env.operate("cp-1", "kubeadm fleet init").splitlines()[-1].strip()
    for host in HOSTS[1:]:
        env.operate(host, enable)
    machines.retry("cp-1", f"test $(kubeadm fleet status | grep -c 'Idle$') = {len(HOSTS)}")
    before = containers()
    env.operate("cp-1", f"kubeadm fleet apply --yes --no-wait {package}")
    with env.recording(f"interrupting the upgrade of {victim}"):
        # The link `left` exists until all daemons run the new release. Stopping the step keeps it there.
        midway = f"[[ -L /opt/coxswain/left && $(readlink -f /opt/coxswain/current) == {release}* ]]"
        machines.sh(victim, f"until {midway}; do sleep 0.2; done; systemctl kill -s STOP kube-fleet-step; {midway}")
    env.history.log(f"  {victim} loses power during its turn")
    machines.power_off(victim)
    doctor.hold(env, fault, doctor.lost([victim]))
    machines.boot(victim)
    repaired(env, fault)
    machines.sh("cp-1", "kubeadm fleet status --wait")
    units = "kube-fleet $(basename -s .env /opt/coxswain/current/*.env)"
    program = "readlink /proc/$(systemctl show -P MainPID $unit)/exe"
    for host in HOSTS:
        machines.retry(host, f"for unit in {units}; do {program} | grep -F {release}; done")
    require(containers() == before, f"containers were restarted on hosts other than {victim}")
    repaired(env, fault)


def upgrade(env: Environment, fault: Fault) -> None:
    for host in fault.hosts:
        env.install(host, "new")
        env.operate(host, "kubeadm upgrade apply")
        env.machines.retry(host, "cmp /proc/$(systemctl show -P MainPID kubelet)/exe /usr/lib/coxswain/kubelet")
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
    doctor.hold(env, replace(fault, seconds=ORPHAN_SECONDS), {"node-1": ["FAIL +Volumes .* is orphaned"]})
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
    "new-address": new_address,
    "store-quota": store_quota,
    "fleet-upgrade": fleet_upgrade,
    "full-volume": volume_faults.fill,
    "move-volume": volume_faults.move,
}


def inject(env: Environment, fault: Fault) -> None:
    (kill if fault.kind.startswith("kill-") else INJECTORS[fault.kind])(env, fault)

"""Times volume backups and restores on two hosts, beside rsync and restic alone. `hack/bench backups` starts it.

backup_bench.py PACKAGE GIGABYTES [large | small | postgres | memory]
"""

import ctypes
import json
import re
import shutil
import sys
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path

import offline
from machines import Machines, eventually, require, shell
from observers import History
from small_cluster import BACKUP, STORE, SmallCluster
from workloads import Images

CLONE_NEWNS = 0x20000
NODE = "node-1"
SMALL_FILES = 200_000
# A volume is read in place once it has not changed for 30 s.
IDLE_SECONDS = 31
POD = """apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: idle}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - {name: c, image: 'coxswain.test/probe:1', command: [sleep, '9999'], volumeMounts: [{name: data, mountPath: /data}]}
"""
RESTIC = "RESTIC_PASSWORD=bench restic --quiet --cache-dir /srv/peer/cache --repo /srv/peer/repository"
RANDOM = "openssl enc -aes-128-ctr -pbkdf2 -k $RANDOM$RANDOM </dev/zero 2>/dev/null"


def report(**figures: object) -> None:
    print(json.dumps({name: round(x, 2) if isinstance(x, float) else x for name, x in figures.items()}), flush=True)


def timed(cluster: SmallCluster, script: str, host: str = "cp-1") -> float:
    shell("sync")
    began = time.monotonic()
    cluster.sh(script, host)
    return time.monotonic() - began


def fill(cluster: SmallCluster, gigabytes: int | None) -> str:
    """Creates a volume with incompressible files of 100 MB, or else with small ones, and returns its path."""
    cluster.machines.kubectl("apply -f -", POD)
    cluster.machines.kubectl("wait --for condition=Ready pod/idle --timeout 50s")
    path = f"/var/lib/coxswain-volumes/{cluster.volume_of('default', 'data')}"
    script = f"head -c {gigabytes}GB < <({RANDOM}) | split -b 100MB"
    if not gigabytes:
        script = f"""for dir in $(seq {SMALL_FILES // 1000}); do
            mkdir $dir; head -c 2000kB < <({RANDOM}) | split -a 3 -b 2kB - $dir/; done"""
    cluster.sh(f"cd {path}; {script}", NODE)
    return path


def forget_backups(cluster: SmallCluster) -> None:
    cluster.sh(f"rm -rf {STORE}/*/{{volumes,records}}")


def empty(cluster: SmallCluster) -> None:
    cluster.sh("kubectl delete pods,pvc --all; kubectl wait --for delete pv --all --timeout 10m || true")
    forget_backups(cluster)


def repository_bytes(cluster: SmallCluster) -> int:
    return int(cluster.sh(f"du -sbc {STORE}/*/{{volumes,records}} | tail -n 1").split()[0])


def digest(cluster: SmallCluster, host: str, path: str) -> str:
    return cluster.sh(f"tar -C {path} --sort=name -c . | cksum", host)


def compare(cluster: SmallCluster, name: str, gigabytes: int | None) -> None:
    """Both sides take their first backup, so each creates a repository. Ours also backs up the cluster."""
    path = fill(cluster, gigabytes)
    steps = f"{RESTIC} init; rsync -aHAX {path}/ /srv/peer/copy; {RESTIC} backup /srv/peer/copy; {RESTIC} check"
    peer = timed(cluster, f"mkdir -p /srv/peer; {steps}", NODE)
    cluster.sh("rm -r /srv/peer/copy", NODE)
    cluster.sh(f"touch {path}/changed", NODE)
    busy = timed(cluster, f"{BACKUP} 2>&1 | grep 'were paused'")
    forget_backups(cluster)
    time.sleep(IDLE_SECONDS)
    idle, size = timed(cluster, BACKUP), repository_bytes(cluster)
    again, growth = timed(cluster, BACKUP), repository_bytes(cluster) / size - 1
    report(data=name, peer_s=peer, idle_s=idle, idle_ratio=idle / peer, busy_s=busy, busy_ratio=busy / peer)
    report(data=name, unchanged_s=again, unchanged_growth_percent=f"{100 * growth:.4f}")
    cluster.sh(f"{RESTIC} restore latest --target /srv/peer/restored; rm -r /srv/peer/restored", NODE)
    # The control-plane node stores the backups. It gets the restored volume once the worker is cordoned.
    for host, claim in [(NODE, "remote"), ("cp-1", "local")]:
        # Each side follows a deletion of the same size, because a virtual machine is slower to write to new memory.
        peer_restore = timed(cluster, f"{RESTIC} restore latest --target /srv/peer/restored; sync -f /srv", NODE)
        cluster.sh("rm -r /srv/peer/restored", NODE)
        restore = timed(cluster, f"kubeadm restore-namespace default --pvc data --as {claim} --force")
        restored = f"/var/lib/coxswain-volumes/{cluster.volume_of('default', claim)}"
        require(digest(cluster, host, restored) == digest(cluster, NODE, path), "the restored files differ")
        report(data=name, repository=claim, peer_s=peer_restore, restore_s=restore, ratio=restore / peer_restore)
        cluster.sh(f"kubectl cordon {NODE}")
        cluster.sh(f"find {restored} -mindepth 1 -delete", host)
    cluster.sh(f"kubectl uncordon {NODE}")
    cluster.sh("rm -r /srv/peer", NODE)
    empty(cluster)


def memory_mib() -> float:
    """The heaps of everything that takes part in a backup, without the page cache."""
    kib = 0
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, KeyError):
            status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
            if status["Name"].strip() in ("kubeadm", "kubelet", "kube-apiserver", "restic", "rsync"):
                kib += int(status["RssAnon"].split()[0])
    return kib / 1024


def measure_memory(cluster: SmallCluster, gigabytes: int) -> None:
    path = fill(cluster, gigabytes)
    before = peak = memory_mib()
    backup = threading.Thread(target=cluster.sh, args=[BACKUP])
    cluster.sh(f"touch {path}/changed", NODE)
    backup.start()
    while backup.is_alive():
        peak = max(peak, memory_mib())
        time.sleep(0.2)
    require(repository_bytes(cluster) > gigabytes * 10**9, "the backup failed")
    empty(cluster)
    report(gigabytes=gigabytes, peak_memory_mib=peak - before, left_afterwards_mib=memory_mib() - before)


def measure_pause(cluster: SmallCluster, gigabytes: int) -> None:
    """pgbench updates random rows of all tables, as fast as it can."""
    cluster.add_database("busy", "local", scale=64 * gigabytes, load="--client 4")
    outputs = [cluster.sh(BACKUP) for _ in range(3)]
    pauses = [float(seconds) for output in outputs for seconds in re.findall(r"paused for ([\d.]+) s", output)]
    report(data=f"pgbench, {re.findall(r'backing up (\S+)', outputs[-1])[0]}", pauses_s=pauses)


def main() -> None:
    package, gigabytes, only = Path(sys.argv[1]), int(sys.argv[2]), "".join(sys.argv[3:])
    require(ctypes.CDLL(None).unshare(CLONE_NEWNS) == 0, "failed to create a mount namespace")
    shell("mount --make-rprivate /")
    offline.isolate()
    with tempfile.TemporaryDirectory(prefix="coxswain-bench.", dir="/var/tmp") as out:
        (work := Path(out, "work")).mkdir()
        machines = Machines(work)
        cluster = SmallCluster(machines, History(Path(out)), [NODE], disk=None)
        try:
            shutil.copy(package, machines.shared / "new.deb")
            shell(f"dpkg-deb --fsys-tarfile {package} | tar -xO ./usr/lib/coxswain/pause >{work}/pause")
            offline.serve(Images(work / "pause", work / "blobs"))
            # Both hosts use this machine's disk, which may be mostly full.
            cluster.init("evictionHard: {nodefs.available: 1%, imagefs.available: 1%}")
            cluster.join(NODE)
            cluster.sh("kubectl annotate node --all local.coxswain.io/keep-deleted=0")
            eventually(lambda: cluster.sh("kubectl get serviceaccount default"))
            if only in ("", "large"):
                compare(cluster, f"{gigabytes} GB", gigabytes)
            if only in ("", "small"):
                compare(cluster, f"{SMALL_FILES} files of 2 kB", None)
            if only in ("", "memory"):
                for size in (1, 10):
                    measure_memory(cluster, size)
            if only in ("", "postgres"):
                measure_pause(cluster, gigabytes)
        finally:
            cluster.observers.stop()
            machines.remove()


if __name__ == "__main__":
    main()

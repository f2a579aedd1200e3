"""Loses hosts and namespaces under PostgreSQL on three hosts, and follows the manual to get the data back."""

import itertools
import os
import re
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from checker import select, violations
from machines import eventually, require, shell
from schedule import WORKERS
from small_cluster import BACKUP, STORE, SmallCluster

CLASSES = {"plain": "local", "limited": "local-limited"}
LIST = "kubeadm scheduled-backups list-volumes"
DOCTOR = "kubeadm doctor --no-pods"
# Each of these has more steps, so fewer interruptions mean that the failpoints did not work.
MIN_STEPS = 8
S3_URL = "http://172.31.0.1:9000"
S3_SETTINGS = f"""retention: 2
s3: {{endpoint: '{S3_URL}', bucket: backups, accessKey: tester, secretKey: test-password, recipients: [%s]}}"""

READER = """apiVersion: v1
kind: Pod
metadata: {name: reader, namespace: plain}
spec:
  restartPolicy: Never
  volumes: [{name: old, persistentVolumeClaim: {claimName: old}}]
  containers:
  - {name: c, image: 'coxswain.test/probe:1', command: [cat, /old/note], volumeMounts: [{name: old, mountPath: /old}]}
"""


def other_worker(node: str) -> str:
    [other] = set(WORKERS) - {node}
    return other


def home(cluster: SmallCluster) -> str:
    """Both databases are on one node."""
    [node] = {cluster.node_of(db) for db in CLASSES}
    return node


def create(cluster: SmallCluster) -> None:
    require("export-key" in cluster.init(), "init does not mention the key")
    cluster.expect(DOCTOR, "warn +BackupCopies .*cluster's state.*no other node", "warn +BackupKey")
    cluster.expect(f"kubeadm scheduled-backups export-key /mnt/shared/backup.key; {DOCTOR}", "ok +BackupKey")
    cluster.join("node-1")
    for db, storage_class in CLASSES.items():
        cluster.add_database(db, storage_class)
    cluster.join("node-2")
    cluster.expect(DOCTOR, "warn +BackupCopies .*PVC plain/data-db-0")
    cluster.back_up()
    cluster.expect(DOCTOR, "ok +BackupCopies")


def repository(cluster: SmallCluster, volume: str) -> tuple[str, str]:
    """Returns the host and the path."""
    [host] = set(re.findall(rf" {volume}@.* node (\S+)", cluster.sh(LIST)))
    return host, cluster.sh(f"echo {STORE}/*/volumes/{volume}", host).strip()


def read_with_restic(cluster: SmallCluster) -> None:
    """The steps of docs/backup-restore.md, and those for the copy of the cluster's backup."""
    volume = cluster.volume_of("plain")
    host, path = repository(cluster, volume)
    script = f"""cd /mnt/shared; PV={volume}
        export RESTIC_PASSWORD=$(printf %s/%s "$(cat backup.key)" $PV | sha256sum | cut -c-64)
        restic --no-lock --repo {path} restore latest --target /root/read; cat /root/read/data/data/PG_VERSION"""
    cluster.expect(script, r"(?m)^15$", host=host)
    [holder] = [host for host in WORKERS if "copy " in cluster.sh("kubeadm scheduled-backups list", host)]
    script = """copy=$(kubeadm scheduled-backups list | awk '{ print $2 }' | tail -n 1)
        kubeadm scheduled-backups download $copy /root/cluster.tar --identity /mnt/shared/backup.key
        kubeadm scheduled-backups verify /root/cluster.tar; rm /root/cluster.tar"""
    cluster.expect(script, "is intact", host=holder)


@contextmanager
def slow_copies(cluster: SmallCluster, seconds: float) -> Iterator[None]:
    """Makes each pause last this much longer for each of the pod's two volumes."""
    node, frozen = home(cluster), "grep -qsx FROZEN $(find /sys/fs/cgroup/freezer -name freezer.state) /dev/null"
    script = f'#!/bin/sh\n! {frozen} || {{ touch /run/paused; sleep {seconds}; }}\nexec /usr/bin/rsync "$@"\n'
    cluster.machines.sh(node, "rm -f /run/paused; install /dev/stdin /usr/local/bin/rsync", script)
    try:
        yield
    finally:
        cluster.sh("rm /usr/local/bin/rsync", node)


def pause_for_long(cluster: SmallCluster) -> None:
    """A slow pause fails no probe, one that is too slow marks the backup, and none outlives the kubelet."""
    node, hooks = home(cluster), "kubectl annotate --overwrite -n plain pod db-0"
    for phase in ("pre", "post"):
        cluster.sh(f"""{hooks} '{phase}.hook.backup.velero.io/command=["sh", "-c", "echo {phase} >>/volume/hooks"]'""")
    cluster.sh("kubectl annotate namespace limited local.coxswain.io/backup=false")
    with slow_copies(cluster, 1.3):
        output = cluster.expect(BACKUP, r"paused for [234]\.")
        require("limited/" not in output, f"an excluded namespace was backed up: {output}")
    cluster.sh("kubectl annotate namespace limited local.coxswain.io/backup-")
    with slow_copies(cluster, 6), ThreadPoolExecutor() as pool:
        killed = pool.submit(cluster.sh, f"! {BACKUP}")
        cluster.sh(
            "until rm /run/paused 2>/dev/null; do sleep 0.05; done; systemctl kill -s STOP --kill-who=main kubelet",
            node,
        )
        for db in CLASSES:
            cluster.await_write(db)
        cluster.sh("systemctl kill -s KILL --kill-who=main kubelet", node)
        killed.result()
        eventually(lambda: cluster.sh(f"kubectl get --raw /api/v1/nodes/{node}/proxy/healthz"))
        cluster.expect(f"! {BACKUP}", r"paused for 4\.", "is not consistent: the last changes could not be copied")
    cluster.expect(f"{LIST}; ! {DOCTOR}", "INCONSISTENT", "FAIL +Backups .*not consistent")
    cluster.expect("kubectl exec -n plain db-0 -- cat /volume/hooks", r"\A(pre\npost\n){2,3}\Z")
    cluster.sh(f"{hooks} pre.hook.backup.velero.io/command- post.hook.backup.velero.io/command-")
    for db in CLASSES:
        [status] = cluster.get(f"-n {db} pod db-0")["status"]["containerStatuses"]
        require(status["restartCount"] == 0, f"a pause has restarted {db}")
    eventually(lambda: cluster.sh("! find /var/lib/coxswain-volumes/.staging -mindepth 2 | grep .", node))


def wipe_host(cluster: SmallCluster) -> None:
    node, backed_up = home(cluster), cluster.back_up()
    cluster.expect(f"! kubeadm recover node {node} --force", "answers and has lost no volume")
    with slow_copies(cluster, 6):
        cluster.sh(f"! {BACKUP}")
    cluster.wipe(node)
    cluster.expect(f"! kubeadm recover node {node} </dev/null", "only with --allow-inconsistent", "Is the host of")
    cluster.expect(
        f"{DOCTOR} || true; kubectl why -n plain statefulset/db || true", f"(?s)(recover node {node}.*){{2}}"
    )
    cluster.history.log(cluster.sh(f"echo y | kubeadm recover node {node}"))
    cluster.check(backed_up)
    cluster.sh(f"kubeadm remove-node {node}")
    cluster.join(node)


def kill_each_step_of_a_backup(cluster: SmallCluster) -> None:
    """With one backup kept, each run also prunes. The next loss shows that what remains is usable."""
    settings, exclude = "/etc/kubernetes/backup.yaml", "kubectl annotate namespace limited local.coxswain.io/backup"
    cluster.back_up()
    cluster.sh(f"echo 'retention: 1' >{settings}; {exclude}=false")
    for step in itertools.count():
        has_crashed = cluster.crashes(BACKUP, step)
        cluster.expect(LIST, "plain/data-db-0 .* verified", "plain/wal-db-0 .* verified")
        if not has_crashed:
            break
    require(step >= MIN_STEPS, f"the backup had only {step} steps")
    cluster.history.log(f"  the backup was killed at {step} steps")
    host, path = repository(cluster, cluster.volume_of("plain"))
    cluster.expect(f"ls {path}/snapshots | wc -l", r"\A1\n", host=host)
    before = cluster.sh(f"{LIST} | grep plain/data | awk '{{ print $2 }}'").strip()
    pack = cluster.sh(f"ls -S {path}/data/*/* | sed -n 1p", host).strip()
    cluster.sh(f"cp {pack} /root/pack; dd if=/dev/zero of={pack} bs=64 seek=1 count=1 conv=notrunc", host)
    cluster.expect(f"! {BACKUP}; {LIST}", "is damaged: .* has the wrong checksum", before)
    cluster.sh(f"cp /root/pack {pack}", host)
    cluster.sh(f"rm {settings}; {exclude}-")


def host_returns(cluster: SmallCluster) -> None:
    """The recovery is killed after each step in turn."""
    node, backed_up = home(cluster), cluster.back_up()
    old = f"/var/lib/coxswain-volumes/{cluster.volume_of('plain')}"
    cluster.sh(f"echo newer >{old}/note", node)
    cluster.machines.power_off(node)
    step = crashes = 0
    while cluster.crashes(f"kubeadm recover node {node} --force", step):
        crashes += 1
        # A committed recovery continues, and any other starts again.
        step = 0 if "Switching" in cluster.sh("kubectl get pv -o json") else step + 1
    require(crashes >= MIN_STEPS, f"the recovery had only {crashes} steps")
    cluster.history.log(f"  the recovery was killed at {crashes} steps")
    cluster.check(backed_up)
    cluster.machines.boot(node)
    cluster.machines.kubectl(f"wait --for condition=Ready node/{node} --timeout 50s")
    time.sleep(15)
    cluster.expect(f"! pgrep --exact postgres; cat {old}/note; kubeadm volumes list", "newer", "OldCopy", host=node)
    volume = old.rpartition("/")[2]
    cluster.sh(f"kubeadm restore-namespace plain --pvc data-db-0 --volume {volume} --as old --force")
    cluster.machines.kubectl("apply -f -", READER)
    eventually(lambda: cluster.expect("kubectl logs -n plain reader", "newer"))
    cluster.sh("kubectl delete -n plain pod/reader pvc/old")


def use_copy_of_a_move(cluster: SmallCluster) -> None:
    source = home(cluster)
    target, moved = other_worker(source), cluster.history.now()
    cluster.sh(f"kubeadm volumes move --from-node {source} --to-node {target}")
    cluster.check()
    cluster.wipe(target)
    cluster.expect(f"kubeadm recover node {target} --force", "copy left by a move")
    cluster.check(moved)
    cluster.sh(f"kubeadm remove-node {target}")
    cluster.join(target)


def delete_namespaces(cluster: SmallCluster) -> None:
    """First the deleted volumes are still kept, and then only their backups are left."""
    for is_purged in (False, True):
        node, backed_up = home(cluster), cluster.back_up()
        cluster.sh(f"kubectl delete namespace {' '.join(CLASSES)}")
        if is_purged:
            eventually(lambda: cluster.sh("! kubectl get pv -o json | grep '\"Delete\"'"))
            cluster.sh("kubeadm volumes purge --all --force", node)
        for db in CLASSES:
            cluster.expect(f"kubeadm restore-namespace {db} --force", "backup pvc-" if is_purged else "volume pvc-")
        cluster.check(backed_up if is_purged else None)


@contextmanager
def minio(cluster: SmallCluster) -> Iterator[None]:
    """Listens on the hosts' bridge, so that it outlives them."""
    data = cluster.machines.work / "minio"
    (data / "backups").mkdir(parents=True)
    variables = {"HOME": str(data), "MINIO_ROOT_USER": "tester", "MINIO_ROOT_PASSWORD": "test-password"}
    variables |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "PATH": os.environ["PATH"]}
    command = [os.environ["COXSWAIN_MINIO"], "server", "--quiet", "--address", S3_URL.removeprefix("http://"), data]
    with subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL) as server:
        try:
            eventually(lambda: shell(f"curl -fsS {S3_URL}/minio/health/cluster"))
            yield
        finally:
            server.kill()


def wipe_all_hosts(cluster: SmallCluster) -> None:
    shared, install = cluster.machines.shared, "install -m 600 /mnt/shared/backup.yaml /etc/kubernetes"
    recipient = shell(f"age-keygen -o {shared}/s3.key 2>/dev/null; age-keygen -y {shared}/s3.key").strip()
    (shared / "backup.yaml").touch(0o600)
    (shared / "backup.yaml").write_text(S3_SETTINGS % recipient)
    with minio(cluster):
        cluster.sh(install)
        backed_up = [cluster.back_up() for _ in range(3)][-1]
        node = home(cluster)
        for host in ("cp-1", *WORKERS):
            cluster.wipe(host)
        cluster.provision("cp-1")
        cluster.sh("""cd /mnt/shared; name=$(kubeadm scheduled-backups list --config backup.yaml | tail -n 1 | cut -c8-)
            kubeadm scheduled-backups download $name /root/cluster.tar --config backup.yaml --identity s3.key
            kubeadm restore /root/cluster.tar""")
        for host in WORKERS:
            cluster.sh(f"kubeadm remove-node {host}")
            cluster.join(host)
        cluster.history.log(cluster.sh(f"kubeadm recover node {node} --force"))
        cluster.check(backed_up)


STEPS = (
    create, read_with_restic, pause_for_long, wipe_host, kill_each_step_of_a_backup, host_returns, use_copy_of_a_move,
    delete_namespaces, wipe_all_hosts,
)  # fmt: skip


def run(cluster: SmallCluster) -> None:
    """Raises Failure at the first step that fails, because each begins where the previous one has ended."""
    cluster.observers.start(cluster.observers.watch_processes, cluster.machines.cgroup_prefix)
    for step in STEPS:
        cluster.history.log(step.__name__.replace("_", " "))
        step(cluster)
    events = cluster.history.since()
    require(select(events, "running"), "no database was seen running")
    require(not violations(events), "; ".join(violations(events)))

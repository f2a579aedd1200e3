"""Steps the clocks of two hosts under PostgreSQL. libfaketime moves only those of the daemons and kubeadm."""

import time
from pathlib import Path

from machines import eventually, require
from small_cluster import BACKUP, SmallCluster

HOSTS = ("node-1", "cp-1")
# Certificates last 365 days.
YEAR = 366 * 24
# Longer than a heartbeat period, so that one host sends a heartbeat while the other still has the old time.
STAGGER_SECONDS = 15
FAKE = (
    "LD_PRELOAD={library} FAKETIME_TIMESTAMP_FILE=/mnt/shared/clock-$(hostname) FAKETIME_CACHE_DURATION=1 "
    "FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1"
)
# Go programs ignore libfaketime, so kubectl cannot check the dates of certificates.
COMMANDS = """kubectl() {{ command kubectl --insecure-skip-tls-verify "$@"; }}
kubeadm() {{
    for unit in kube- kubelet; do
        mkdir -p /etc/systemd/system/$unit.service.d
        printf '[Service]\\nEnvironment=%s\\n' "{fake}" >/etc/systemd/system/$unit.service.d/clock.conf
    done
    env {fake} kubeadm "$@"
}}
"""
TOKEN = "cat /var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~projected/*/token"
WHOAMI = "KUBECONFIG=/dev/null kubectl --server https://127.0.0.1:6443 --token {token} auth whoami"
ROLLOUT = """kubectl -n plain patch deployment web -p '{"spec": {"minReadySeconds": 2}}'
kubectl -n plain set env deployment/web ROUND=$RANDOM; kubectl -n plain rollout status deployment/web --timeout 150s"""
FINGERPRINT = "cat /etc/kubernetes/*.conf /etc/kubernetes/pki/*.crt | sha256sum"


def set_clocks(cluster: SmallCluster, hours: int, stagger: int = STAGGER_SECONDS) -> None:
    for host in HOSTS:
        new = cluster.machines.shared / "clock"
        new.write_text(f"{hours:+}h\n")
        new.rename(new.with_name(f"clock-{host}"))
        time.sleep(stagger)


def reboot_with(cluster: SmallCluster, hours: int) -> None:
    for host in HOSTS:
        cluster.machines.power_off(host)
    set_clocks(cluster, hours, stagger=0)
    for host in HOSTS:
        cluster.machines.boot(host)


def database_pod(cluster: SmallCluster) -> tuple[str, int]:
    """Returns the UID and the restart count."""
    pod = cluster.get("-n plain pod db-0")
    return pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"]


def settle(cluster: SmallCluster) -> None:
    """Waits until certificates, tokens, backups, controllers, logs and the database all work."""
    # systemd keeps the true time, so its timer would not notice that a backup is due.
    cluster.machines.retry("cp-1", BACKUP)
    for host in reversed(HOSTS):
        cluster.machines.retry(host, "kubeadm doctor --no-pods | sed -E '/^(ok|skip) /d' >&2")
    token = TOKEN.format(uid=database_pod(cluster)[0])
    eventually(lambda: cluster.sh(WHOAMI.format(token=cluster.sh(token, "node-1"))), 60)
    eventually(lambda: cluster.sh(f"{ROLLOUT}; kubectl -n plain logs db-0"), 120)
    cluster.check()


def step_while_running(cluster: SmallCluster, hours: int) -> None:
    cluster.history.log(f"set the clocks to {hours:+} h")
    before = database_pod(cluster)
    set_clocks(cluster, hours)
    settle(cluster)
    require(database_pod(cluster) == before, "the database was restarted")


def run(cluster: SmallCluster) -> None:
    [library] = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    cluster.machines.prelude = COMMANDS.format(fake=FAKE.format(library=library))
    cluster.history.log("install with local time as UTC")
    set_clocks(cluster, 8, stagger=0)
    cluster.init()
    cluster.join("node-1")
    cluster.add_database("plain", "local")
    cluster.machines.kubectl("-n plain create deployment web --image coxswain.test/pause:3.10")
    step_while_running(cluster, 0)
    step_while_running(cluster, YEAR)

    cluster.history.log("reboot with the right time")
    reboot_with(cluster, 0)
    settle(cluster)

    cluster.history.log("reboot a year behind")
    before = cluster.sh(FINGERPRINT)
    reboot_with(cluster, -YEAR)
    cluster.machines.retry("cp-1", "systemctl is-active kube-certs")
    cluster.expect("! kubeadm doctor --no-pods", "FAIL +Clock .*it is behind")
    require(cluster.sh(FINGERPRINT) == before, "certificates were replaced, although the clock may be wrong")
    cluster.sh("kubeadm certs renew all")
    settle(cluster)
    step_while_running(cluster, 0)

"""Five systemd hosts, booted as in the hosts suite. Each has its own file system on a loop device."""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import offline
from schedule import HOSTS

T = TypeVar("T")
# tests/e2e/src/host.rs knows this prefix.
CGROUP = f"kube-soak-{os.getpid()}-"
GATEWAY = "172.31.0.1"
DISK_SIZE = "5G"
COMMAND_SECONDS = 900
WAIT_SECONDS = 420
CONTAINERD = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "coxswain.test/pause:3.10"
  restrict_oom_score_adj = true
  cni = {{ bin_dir = "{cni}", conf_dir = "/etc/cni/net.d" }}
  registry = {{ config_path = "/mnt/shared/certs.d" }}
"""


class Failure(Exception):
    """A command failed, or a condition was not met."""


def require(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


def shell(script: str, *prefix: str, stdin: str = "", seconds: int = COMMAND_SECONDS) -> str:
    command = [*prefix, "timeout", "-k5", str(seconds), "bash", "-euo", "pipefail", "-c", script]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, errors="replace")
    require(done.returncode == 0, f"{script}: exit {done.returncode}\n{(done.stdout + done.stderr)[-2000:]}".strip())
    return done.stdout


def eventually(attempt: Callable[[], T], seconds: int = WAIT_SECONDS) -> T:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(Failure):
            return attempt()
        time.sleep(3)
    return attempt()


def address(host: str) -> str:
    return f"172.31.0.{11 + HOSTS.index(host)}"


class Machines:
    """The process must have its own mount and network namespaces, which release the disks and links when it exits."""

    def __init__(self, work: Path) -> None:
        self.work, self.shared = work, work / "shared"
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        shutil.copy(Path(__file__).parent / "../e2e/src/hosts/boot.sh", work)
        mirrors = self.shared / "certs.d/_default"
        mirrors.mkdir(parents=True)
        url = f"http://{offline.ADDRESS}:{offline.REGISTRY_PORT}"
        (mirrors / "hosts.toml").write_text(f'server = "{url}"\n[host."{url}"]\n')
        (self.shared / "containerd.toml").write_text(CONTAINERD.format(cni=os.environ["COXSWAIN_CNI_DIR"]))
        shell(f"""mkdir -p /run/netns; mount -t tmpfs netns /run/netns
            ip link add hosts address 02:00:00:00:00:01 up type bridge forward_delay 0
            ip address add {GATEWAY}/24 dev hosts""")

    def create_disk(self, host: str) -> None:
        shell(f"""cd {self.work}; mkdir {host}; truncate -s {DISK_SIZE} {host}.img
            mkfs.ext4 -q -m 0 -O ^has_journal {host}.img
            mount -o loop,discard,nobarrier,noinit_itable {host}.img {host}; rm {host}.img""")

    def boot(self, host: str) -> None:
        """Call this from the main thread: a host is killed when the thread that started it exits."""
        shell(f"""ip netns add {host}; ip link add {host} master hosts up type veth peer name eth0 netns {host}
            ip -n {host} link set lo up; ip -n {host} link set eth0 address 02:00:00:00:00:{address(host)[-2:]} up
            ip -n {host} address add {address(host)}/24 dev eth0; ip -n {host} route add default via {GATEWAY}""")
        command = ["bash", self.work / "boot.sh", self.work, host, CGROUP + host, host]
        self.running[host] = subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True)
        self.retry(host, "systemctl is-active containerd")

    def init_pid(self, host: str) -> int:
        """Fails until systemd runs, because the host's namespaces have this machine's root before that."""
        require(host in self.running, f"{host} is off")
        return int(shell(f"pgrep --parent {self.running[host].pid} --exact systemd"))

    def power_off(self, host: str) -> None:
        shell(f"ip link delete {host}; ip netns delete {host}")
        try:
            os.kill(self.init_pid(host), signal.SIGKILL)
        except (Failure, ProcessLookupError):
            self.running[host].kill()
        self.running.pop(host).wait()
        eventually(lambda: shell(f"""for dir in /sys/fs/cgroup/{{,*/}}{CGROUP}{host}; do
            [ ! -d "$dir" ] || find "$dir" -depth -type d -delete; done"""))

    def sh(self, host: str, script: str, stdin: str = "", seconds: int = COMMAND_SECONDS) -> str:
        try:
            enter = f"nsenter --all --target {self.init_pid(host)} env KUBECONFIG=/etc/kubernetes/admin.conf"
            return shell(script, *enter.split(), stdin=stdin, seconds=seconds)
        except Failure as failure:
            raise Failure(f"on {host}: {failure}") from None

    def retry(self, host: str, script: str, stdin: str = "") -> str:
        return eventually(lambda: self.sh(host, script, stdin))

    def kubectl(self, arguments: str, stdin: str = "") -> str:
        return self.retry("cp-1", f"kubectl --request-timeout=60s {arguments}", stdin)

    def save_diagnostics(self, out: Path) -> None:
        out.mkdir()
        script = """exec 2>&1; set +e; journalctl --no-pager -o short-precise; df /; nft list ruleset
            tail -n 40 /var/log/pods/*/*/*.log; ls -la /var/lib/coxswain-volumes; timeout 20 kubeadm doctor; true"""
        objects = "kubectl get -A nodes,pods,pv,pvc,events -o wide; kubectl get -A nodes,pods,pv,pvc -o yaml"
        for name, host, command in [*((host, host, script) for host in HOSTS), ("objects", "cp-1", objects)]:
            try:
                text = self.sh(host, command, seconds=60)
            except Failure as failure:
                text = str(failure)
            (out / f"{name}.txt").write_text(text)

    def remove(self) -> None:
        for host in list(self.running):
            self.power_off(host)
        for host in HOSTS:
            if (self.work / host).is_mount():
                shell(f"umount --lazy {self.work / host}")
        shutil.rmtree(self.work)

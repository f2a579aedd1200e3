"""Five systemd hosts, run by tests/hosts/host. Each has its own file system on a loop device."""

import os
import shutil
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import offline
from schedule import HOSTS

T = TypeVar("T")
DISK_SIZE = "5G"
COMMAND_SECONDS = 900
WAIT_SECONDS = 420


class Failure(Exception):
    """A command failed, or a condition was not met."""


def require(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


def run(description: str, *command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, errors="replace")
    output = (done.stdout + done.stderr)[-2000:]
    require(done.returncode == 0, f"{description}: exit {done.returncode}\n{output}".strip())
    return done.stdout


def shell(script: str, *prefix: str | Path, stdin: str = "", seconds: int = COMMAND_SECONDS) -> str:
    return run(script, *prefix, "timeout", "-k5", str(seconds), "bash", "-euo", "pipefail", "-c", script, stdin=stdin)


def eventually(attempt: Callable[[], T], seconds: int = WAIT_SECONDS) -> T:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(Failure):
            return attempt()
        time.sleep(3)
    return attempt()


class Machines:
    """The process must have its own mount and network namespaces, which release the disks and links when it exits."""

    def __init__(self, work: Path) -> None:
        self.work, self.shared = work, work / "shared"
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        # Shell code that runs before each script on a host.
        self.prelude = ""
        # The address with which each host boots.
        self.addresses = {host: f"172.31.0.{11 + i}" for i, host in enumerate(HOSTS)}
        self.program = Path(__file__).parent / "../hosts/host"
        mirror = f"http://{offline.ADDRESS}:{offline.REGISTRY_PORT}"
        options = ["--mirror", mirror, "--timeout", str(WAIT_SECONDS)]
        self.cgroup_prefix = self.call("init", os.environ["COXSWAIN_CNI_DIR"], *options).strip()
        # With this copy, the checkout can change during a run.
        self.program = work / ".hosts/host"

    def call(self, *arguments: str) -> str:
        return run(f"host {' '.join(arguments)}", self.program, self.work, *arguments)

    def create_disk(self, host: str) -> None:
        self.call("disk", host, DISK_SIZE)

    def boot(self, host: str) -> None:
        """Call this from the main thread: a host is killed when the thread that started it exits."""
        require(host not in self.running, f"{host} is already on")
        command: list[str | Path] = [self.program, self.work, "power-on", host, self.addresses[host]]
        self.running[host] = subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True)
        self.call("wait", host, str(self.running[host].pid))

    def power_off(self, host: str) -> None:
        self.call("power-off", host)
        self.running.pop(host).wait()

    def sh(self, host: str, script: str, stdin: str = "", seconds: int = COMMAND_SECONDS) -> str:
        enter = ["run", host, "env", "KUBECONFIG=/etc/kubernetes/admin.conf"]
        try:
            return shell(self.prelude + script, self.program, self.work, *enter, stdin=stdin, seconds=seconds)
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
        self.call("remove")
        while self.running:
            self.running.popitem()[1].wait()
        shutil.rmtree(self.work)

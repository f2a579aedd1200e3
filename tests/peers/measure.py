"""What the benchmarks beside upstream's daemons share: an API client, process meters, and the report."""

import argparse
import http.client
import json
import os
import socket
import ssl
import statistics
import subprocess
import time
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import NamedTemporaryFile

MS_PER_TICK = 1000 / os.sysconf("SC_CLK_TCK")
DEADLINE_SECONDS = 1200
type Rows = dict[str, float]


def parser(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, allow_abbrev=False)
    parser.add_argument("--bin", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--peer", type=Path, required=True, metavar="DIR", help="the directory of upstream's programs")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="default: 3")
    parser.add_argument("--only", choices=["ours"], help="leave out the other sides")
    parser.add_argument("--seconds", type=int, default=30, metavar="S", help="the length of timed rows (default: 30)")
    return parser


class Api:
    """One connection as the cluster's administrator. Unlike kubectl, it takes little CPU from the daemons."""

    def __init__(self, kubeconfig: Path) -> None:
        view = ["kubectl", f"--kubeconfig={kubeconfig}", "config", "view", "--flatten", "-o", "json"]
        config = json.loads(subprocess.check_output(view))
        cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
        context = ssl.create_default_context(cadata=b64decode(cluster["certificate-authority-data"]).decode())
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        with NamedTemporaryFile(buffering=0) as pem:
            pem.write(b64decode(user["client-certificate-data"]) + b64decode(user["client-key-data"]))
            context.load_cert_chain(pem.name)
        address = cluster["server"].removeprefix("https://")
        self.connection = http.client.HTTPSConnection(address, context=context, timeout=DEADLINE_SECONDS)

    def send(self, method: str, path: str, body: object = None) -> http.client.HTTPResponse:
        self.connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": "application/json"})
        response = self.connection.getresponse()
        if response.status >= 300:
            raise RuntimeError(f"{method} {path}: {response.read().decode()}")
        return response

    def call(self, method: str, path: str, body: object = None) -> dict:
        return json.load(self.send(method, path, body))


@dataclass(frozen=True)
class Process:
    pid: int

    def cpu_ms(self) -> float:
        """Includes the children that have exited."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:15])) * MS_PER_TICK

    def memory_mib(self) -> float:
        return int(Path(f"/proc/{self.pid}/status").read_text().partition("VmRSS:")[2].split()[0]) / 1024

    def idle_percent(self, seconds: int) -> float:
        before = self.cpu_ms()
        time.sleep(seconds)
        return (self.cpu_ms() - before) / seconds / 10


def machine_cpu_ms() -> float:
    user, nice, system, _idle, _wait, irq, soft_irq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + soft_irq) * MS_PER_TICK


@contextmanager
def daemon(*command: str | Path) -> Iterator[Process]:
    """Runs a program, with its output in the working directory."""
    with open("daemon.log", "w") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            yield Process(process.pid)
        except Exception as error:
            error.add_note(Path("daemon.log").read_text()[-2000:])
            raise
        finally:
            process.kill()


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def wait_until(is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            raise TimeoutError(f"not done after {DEADLINE_SECONDS} s")
        time.sleep(0.2)


def compare(title: str, args: argparse.Namespace, sides: dict[str, Callable[[], Rows]]) -> None:
    """Runs the sides in alternation, and prints the medians. Lower is better, and a lead is over the last side."""
    sides = {name: run for name, run in sides.items() if args.only in (None, name)}
    samples: dict[str, list[Rows]] = {name: [] for name in sides}
    for number in range(args.rounds):
        for name in list(sides)[:: -1 if number % 2 else 1]:
            samples[name].append(sides[name]())
    for row in next(iter(samples.values()))[0]:
        medians = {name: statistics.median(rows[row] for rows in samples[name]) for name in sides}
        *_, peer = medians.values()
        lead = round(peer / medians["ours"], 1) if medians["ours"] and len(sides) > 1 else None
        figures = {name: round(value, 2) for name, value in medians.items()}
        print(json.dumps({"load": title, "row": row, **figures, "lead": lead}), flush=True)

"""The history of a run, and the threads that add to it: database clients, a process scan and the probes' results."""

import itertools
import json
import re
import subprocess
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from checker import Event
from machines import shell
from schedule import HOSTS
from workloads import POSTGRES

ROWS_PER_CONNECTION = 8
SCAN_SECONDS = 0.5
PSQL = [str(POSTGRES / "bin/psql"), "-XAtq", "-v", "ON_ERROR_STOP=1"]


class History:
    def __init__(self, out: Path) -> None:
        self.out, self.started, self.lock = out, time.monotonic(), threading.Lock()
        self.events: list[Event] = []

    def now(self) -> float:
        return time.monotonic() - self.started

    def add(self, kind: str, **fields: Any) -> None:
        with self.lock, (self.out / "history.jsonl").open("a") as file:
            self.events.append({"type": kind, "at": self.now(), **fields})
            print(json.dumps(self.events[-1]), file=file)

    def since(self, at: float = 0) -> list[Event]:
        with self.lock:
            return [event for event in self.events if event["at"] >= at]

    def log(self, message: str) -> None:
        line = f"{time.strftime('%T')} {self.now():5.0f} s  {message}"
        print(line, flush=True)
        with (self.out / "progress.log").open("a") as file:
            print(line, file=file)


def connection(address: str, port: int) -> str:
    return f"postgresql://postgres@{address}:{port}?connect_timeout=5&sslmode=disable&gssencmode=disable"


def read_rows(address: str, port: int) -> list[int]:
    query = f"{' '.join(PSQL)} '{connection(address, port)}' -c 'select id from ledger'"
    return [int(row) for row in shell(query, seconds=30).split()]


def replica(process: Path, cgroup_prefix: str) -> tuple[str, str] | None:
    """The replica and the container, if the process is a PostgreSQL server on one of this run's hosts."""
    with suppress(OSError):
        if (process / "comm").read_bytes() == b"postgres\n":
            name = re.search(r"cluster_name=([^\0]+)", (process / "cmdline").read_text())
            host = re.search(cgroup_prefix + r"([^/\n]+)", (process / "cgroup").read_text())
            if name and host:
                return name[1], f"{host[1]} {(process / 'ns/pid').readlink()}"
    return None


class Observers:
    def __init__(self, history: History) -> None:
        self.history, self.stopping = history, threading.Event()
        self.threads: list[threading.Thread] = []

    def start(self, observe: Callable[..., None], *arguments: Any) -> None:
        def run() -> None:
            try:
                observe(*arguments)
            except Exception as error:
                self.history.add("error", message=f"{observe.__name__} stopped: {error!r}")

        self.threads.append(threading.Thread(target=run, daemon=True))
        self.threads[-1].start()

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def write_rows(self, db: str, port: int, addresses: Mapping[str, str]) -> None:
        """Inserts a row every second, through each host's node port in turn. No row is sent twice."""
        rows, hosts = itertools.count(), itertools.cycle(HOSTS)
        while not self.stopping.wait(1):
            command = ["timeout", "30", *PSQL, connection(addresses[next(hosts)], port)]
            for row in itertools.islice(rows, ROWS_PER_CONNECTION):
                # psql reaches the echo only if the insert has committed.
                insert = f"insert into ledger values ({row}, repeat('x', 1500))"
                command += ["-c", insert, "-c", rf"\echo {row}", "-c", "select pg_sleep(1)"]
            sent = self.history.now()
            with (
                (self.history.out / "clients.log").open("a") as errors,
                subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors) as psql,
            ):
                for line in filter(bytes.strip, psql.stdout):
                    self.history.add("ack", db=db, row=int(line), sent=sent)

    def watch_processes(self, cgroup_prefix: str) -> None:
        """Reads the process table, which also shows replicas on hosts that the API server cannot reach."""
        previous = {}
        while not self.stopping.wait(SCAN_SECONDS):
            servers = [path for path in Path("/proc").iterdir() if path.name.isdigit() and replica(path, cgroup_prefix)]
            current = defaultdict(set)
            # Processes that pass a second check were all alive at the end of the first.
            for db, container in filter(None, (replica(server, cgroup_prefix) for server in servers)):
                current[db].add(container)
            for db, containers in current.items():
                if containers != previous.get(db):
                    self.history.add("running", db=db, containers=sorted(containers))
            previous = current

    def watch_probes(self, source: str, results: Path) -> None:
        results.touch()
        with results.open() as file:
            partial, last = "", False
            while not last:
                last = self.stopping.wait(5)
                *lines, partial = (partial + file.read()).split("\n")
                for target, host in map(str.split, set(lines)):
                    self.history.add("reached", source=source, target=target, host=host)

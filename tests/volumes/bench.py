"""Compares pgbench on a limited volume and a directory, and times a move. `hack/bench volumes` starts it.

bench.py ROUNDS SECONDS GIGABYTES [pgbench | move]
"""

import json
import re
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

CLASSES = ("local", "local-limited")
CLIENTS = (1, 8)
SCALE = 10
FILES_PER_GIGABYTE = 1000
IDLE = """apiVersion: apps/v1
kind: StatefulSet
metadata: {name: idle}
spec:
  selector: {matchLabels: {app: idle}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: %dGi}}}
  template:
    metadata: {labels: {app: idle}}
    spec: {containers: [{name: c, image: 'nginx:debian', volumeMounts: [{name: data, mountPath: /data}]}]}
"""


def kubectl(*arguments: str, stdin: str = "") -> str:
    return subprocess.check_output(["kubectl", *arguments], input=stdin, text=True)


def start(name: str, manifest: str) -> None:
    kubectl("apply", "-f", "-", stdin=manifest)
    kubectl("rollout", "status", f"statefulset/{name}", "--timeout=5m")


def pgbench(name: str, arguments: str) -> str:
    command = f"PGUSER=postgres /usr/lib/postgresql/15/bin/pgbench -h 127.0.0.1 {arguments}"
    return kubectl("exec", f"{name}-0", "--", "/bin/sh", "-c", command)


def compare_classes(rounds: int, seconds: int) -> None:
    for port, name in enumerate(CLASSES, 5432):
        settings = {"CLASS": name, "SIZE": "3Gi", "PORT": str(port), "WAL_MIB": "16", "IMAGE": "nginx:debian"}
        manifest = Path(__file__).with_name("postgres.yaml").read_text()
        for key, value in settings.items():
            manifest = manifest.replace(f"@{key}@", value)
        start(name, manifest)
        pgbench(name, f"--initialize --scale {SCALE} 2>&1")
    for clients in CLIENTS:
        rates: dict[str, list[float]] = {name: [] for name in CLASSES}
        for turn in range(rounds):
            for name in CLASSES[:: -1 if turn % 2 else 1]:
                subprocess.run(["sync"], check=True)
                output = pgbench(name, f"--no-vacuum --client {clients} --time {seconds}")
                [rate] = re.findall(r"tps = ([\d.]+)", output)
                rates[name].append(float(rate))
        ratios = [limited / plain for plain, limited in zip(*rates.values(), strict=True)]
        medians = {f"{name}_tps": round(statistics.median(rates[name])) for name in CLASSES}
        spread = {"ratio": round(statistics.median(ratios), 3), "range": [round(f(ratios), 3) for f in (min, max)]}
        print(json.dumps({"pgbench_clients": clients, **medians, **spread}), flush=True)
    kubectl("delete", "statefulset", *CLASSES)


def memory_mib(command: int) -> float:
    """All memory of the command and of rsync, and the heaps of the daemons that relay the data."""
    kib = 0
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, KeyError):
            status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
            if process.name == str(command) or status["Name"].strip() == "rsync":
                kib += int(status["VmRSS"].split()[0])
            elif status["Name"].strip() in ("kubelet", "kube-apiserver"):
                # Anonymous memory leaves out the page cache.
                kib += int(status["RssAnon"].split()[0])
    return kib / 1024


def time_pause(watch: subprocess.Popen[str]) -> float:
    """From the deletion of the pod until its replacement is Ready."""
    lines = (line.strip() for line in watch.stdout or [])
    next(line for line in lines if not line.endswith("/"))
    deleted = time.monotonic()
    next(line for line in lines if line == "True/")
    return time.monotonic() - deleted


def time_moves(gigabytes: int) -> None:
    start("idle", IDLE % (gigabytes + 1))
    # Half of the data is in one file.
    half, count = gigabytes * 500_000_000, gigabytes * FILES_PER_GIGABYTE
    fill = f"""cd /data; dd if=/dev/urandom of=large bs=1000000 count={half // 1_000_000} 2>/dev/null
        for n in $(seq {count}); do dd if=/dev/urandom of=$n bs={half // count} count=1 2>/dev/null; done; sync"""
    kubectl("exec", "idle-0", "--", "sh", "-ec", fill)
    state = """jsonpath={.status.conditions[?(@.type=="Ready")].status}/{.metadata.deletionTimestamp}{"\\n"}"""
    for name in CLASSES:
        [node] = {"node-1", "node-2"} - {kubectl("get", "pod", "idle-0", "-o", "jsonpath={.spec.nodeName}")}
        move = f"coxswain volumes move default/data-idle-0 --to-node {node} --to-class {name} --delete-source"
        follow = ["kubectl", "get", "pods", "-l", "app=idle", "--watch", "-o", state]
        with ThreadPoolExecutor() as pool, subprocess.Popen(follow, stdout=subprocess.PIPE, text=True) as watch:
            try:
                pause, began, idle = pool.submit(time_pause, watch), time.monotonic(), memory_mib(0)
                peak, command = idle, subprocess.Popen(move.split(), stdout=sys.stderr)
                while command.poll() is None:
                    peak = max(peak, memory_mib(command.pid))
                    time.sleep(0.2)
                if command.returncode:
                    sys.exit("the move failed")
                result = {"total_s": time.monotonic() - began, "pause_s": pause.result(300), "memory_mib": peak - idle}
            finally:
                watch.kill()
        print(json.dumps({"move_to": name, "gigabytes": gigabytes} | {k: round(v, 1) for k, v in result.items()}))


def main() -> None:
    (rounds, seconds, gigabytes), only = map(int, sys.argv[1:4]), "".join(sys.argv[4:])
    if only != "move":
        compare_classes(rounds, seconds)
    if only != "pgbench":
        time_moves(gigabytes)


if __name__ == "__main__":
    main()

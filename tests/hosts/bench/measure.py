"""Measures a running host for run.sh, and prints JSON lines.

measure.py LOAD SECONDS CGROUP DISK COMMAND...

CGROUP is the name of the host's cgroup, and DISK the mount point of its ext4 file system. COMMAND runs its arguments on
the host. Each line has one of these keys:

daemon      A systemd unit, `pods` or `total`. containerd includes its shims. Memory is that of the last sample.
            `written` is write_bytes of /proc/PID/io: pages made dirty and direct writes, without ext4's journal.
disk        What reached the block device, which is what wears flash. `journal` is the part that ext4's journal wrote.
checkpoint  A quiet store writes a checkpoint every few hours, so one is forced after the window. It is not in `disk`.
file        The write calls and syncs of one daemon on one file. journald's memory-mapped writes are not included.
request     The requests that the API server completed.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import figures
from figures import CounterId, Trace, mib_per_day, per_day

# Also how often the disk is synced. That is Linux's default for vm.dirty_expire_centisecs, which a machine may raise.
SAMPLE_SECONDS = 30
MAX_FILES = 25
# The default of kube-store's --snapshot-count.
ENTRIES_PER_CHECKPOINT = 10_000
PKI = "/etc/kubernetes/pki"
ETCDCTL = (
    "etcdctl",
    "--endpoints=https://127.0.0.1:2379",
    "--command-timeout=1m",
    f"--cacert={PKI}/etcd/ca.crt",
    f"--cert={PKI}/apiserver-etcd-client.crt",
    f"--key={PKI}/apiserver-etcd-client.key",
)
EVENTS = (
    "ext4:ext4_sync_file_enter",
    "ext4:ext4_da_write_end",  # Buffered writes
    "iomap:iomap_dio_rw_begin",  # O_DIRECT writes, and reads, which this event does not tell apart
    "block:block_bio_queue",
)
MEMORY = {"rss_mib": "Rss", "pss_mib": "Pss", "anon_mib": "Anonymous"}

Row = dict[str, str | float | None]


@dataclass
class Sample:
    counters: dict[CounterId, int] = field(default_factory=dict)
    memory_kib: Counter[tuple[str, str]] = field(default_factory=Counter)
    daemons: dict[int, str] = field(default_factory=dict)


def sample_process(process: Path, daemon: str, sample: Sample) -> None:
    pid = int(process.name)
    start, ticks = figures.start_and_cpu_ticks((process / "stat").read_text())
    memory = figures.numbers((process / "smaps_rollup").read_text())
    written = figures.numbers((process / "io").read_text())["write_bytes"]
    sample.daemons[pid] = daemon
    sample.counters[CounterId(daemon, "ticks", pid, start)] = ticks
    sample.counters[CounterId(daemon, "written", pid, start)] = written
    sample.memory_kib.update({(daemon, name): memory.get(key, 0) for name, key in MEMORY.items()})
    for thread in (process / "task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            switches = figures.numbers((thread / "status").read_text())["voluntary_ctxt_switches"]
            sample.counters[CounterId(daemon, "wakeups", int(thread.name), start)] = switches


def sample_host(cgroup: str) -> Sample:
    sample = Sample()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            if daemon := figures.daemon_of((process / "cgroup").read_text(), cgroup):
                sample_process(process, daemon, sample)
    return sample


def sync_disk(disk: Path) -> Counter[str]:
    """Writes the dirty pages, and returns the device's counters."""
    subprocess.run(["sync", "--file-system", disk], check=True)
    device = disk.stat().st_dev
    return figures.disk_counters(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text())


def paths_by_inode(disk: Path) -> dict[int, str]:
    """The paths as the host sees them. Call this outside the window, because it updates access times."""
    mounts = {"var": "/var", "upper": "", "containerd": "/var/lib/containerd"}
    paths = {}
    for name, prefix in mounts.items():
        command = ["find", str(disk / name), "-xdev", "-printf", rf"%i {prefix}/%P\0"]
        # find fails if a file is deleted meanwhile.
        for entry in subprocess.run(command, capture_output=True).stdout.decode(errors="replace").split("\0")[:-1]:
            inode, _, path = entry.partition(" ")
            paths[int(inode)] = path
    return paths


def requests() -> Counter[str]:
    return figures.request_counts(subprocess.check_output(["kubectl", "get", "--raw", "/metrics"], text=True))


def raft_index(on_host: list[str]) -> int:
    [member] = json.loads(subprocess.check_output([*on_host, *ETCDCTL, "endpoint", "status", "--write-out=json"]))
    return int(member["Status"]["raftIndex"])


def force_checkpoint(on_host: list[str], disk: Path, entries_per_day: int) -> Row:
    before = sync_disk(disk)
    subprocess.run([*on_host, *ETCDCTL, "defrag"], check=True, stdout=sys.stderr)
    mib = (sync_disk(disk) - before)["bytes"] / figures.MIB
    return {
        "checkpoint": "forced",
        "mib": round(mib, 1),
        "raft_entries_per_day": entries_per_day,
        "mib_per_day": round(mib * entries_per_day / ENTRIES_PER_CHECKPOINT, 1),
    }


@contextmanager
def recording(disk: Path, output: Path) -> Iterator[None]:
    """Records the writes and syncs on the disk. Leaves no output if perf or the tracepoints are unavailable."""
    device = disk.stat().st_dev
    only_disk = f"dev == {os.major(device) << 20 | os.minor(device)}"
    command = ["setpriv", "--pdeathsig", "TERM", "perf", "record", "--all-cpus", "--no-buildid", "--synth=no"]
    command += [argument for event in EVENTS for argument in ("--event", event, "--filter", only_disk)]
    with subprocess.Popen([*command, "--output", output], stdout=sys.stderr) as perf:
        try:
            yield
        finally:
            failed = perf.poll() is not None
            perf.send_signal(signal.SIGINT)
    if failed:
        print("warning: perf failed, so syncs and files are not reported", file=sys.stderr)
        output.unlink(missing_ok=True)


def read_trace(path: Path) -> Trace | None:
    if not path.exists():
        return None
    command = ["perf", "script", "--input", str(path), "--fields", "trace:pid,event,trace"]
    return figures.parse_trace(subprocess.check_output(command, text=True, errors="replace").splitlines())


def daemon_rows(samples: list[Sample], daemons: dict[int, str], trace: Trace | None, seconds: float) -> Iterator[Row]:
    first, last = samples[0], samples[-1]
    latest = {key: value for sample in samples for key, value in sample.counters.items()}
    sums = figures.increases(first.counters, latest) + last.memory_kib
    sums.update((daemon, "processes") for daemon in last.daemons.values())
    sums.update((daemon, "exited") for pid, daemon in first.daemons.items() if pid not in last.daemons)
    for (pid, _), count in trace.syncs.items() if trace else ():
        sums[daemons.get(pid, "other"), "syncs"] += count
    names = sorted({daemon for daemon, _ in sums})
    for (_, name), value in list(sums.items()):
        sums["total", name] += value
    for daemon in [*names, "total"]:
        yield {
            "daemon": daemon,
            "processes": sums[daemon, "processes"],
            "exited": sums[daemon, "exited"],
            **{name: round(sums[daemon, name] / 1024, 1) for name in MEMORY},
            "cpu_percent": round(100 * sums[daemon, "ticks"] / os.sysconf("SC_CLK_TCK") / seconds, 3),
            "wakeups_per_s": round(sums[daemon, "wakeups"] / seconds, 1),
            "written_mib_per_day": mib_per_day(sums[daemon, "written"], seconds),
            "syncs_per_day": per_day(sums[daemon, "syncs"], seconds) if trace else None,
        }


def file_rows(trace: Trace, daemons: dict[int, str], paths: dict[int, str], seconds: float) -> Iterator[Row]:
    files: dict[tuple[str, str], Counter[str]] = {}
    for key in trace.syncs | trace.writes:
        pid, inode = key
        path = paths.get(inode) or f"{paths.get(trace.parents.get(inode, 0), '')}/(deleted)"
        counts = files.setdefault((daemons.get(pid, "other"), path), Counter())
        counts.update(syncs=trace.syncs[key], writes=trace.writes[key], bytes=trace.bytes[key])
    # A sync writes at least one block.
    ranked = sorted(files.items(), key=lambda item: -(item[1]["bytes"] + 4096 * item[1]["syncs"]))
    for (daemon, path), counts in ranked[:MAX_FILES]:
        yield {
            "file": path,
            "by": daemon,
            "mib_per_day": mib_per_day(counts["bytes"], seconds),
            "writes_per_day": per_day(counts["writes"], seconds),
            "syncs_per_day": per_day(counts["syncs"], seconds),
        }


def measure(window: int, cgroup: str, disk: Path, on_host: list[str]) -> Iterator[Row]:
    paths, requests_before, index_before = paths_by_inode(disk), requests(), raft_index(on_host)
    with tempfile.TemporaryDirectory() as directory:
        output = Path(directory, "perf.data")
        written = disk_before = sync_disk(disk)
        with recording(disk, output):
            began, samples = time.monotonic(), [sample_host(cgroup)]
            while (left := began + window - time.monotonic()) > 0:
                time.sleep(min(left, SAMPLE_SECONDS))
                samples.append(sample_host(cgroup))
                written = sync_disk(disk)
            seconds = time.monotonic() - began
            requested, entries = requests() - requests_before, raft_index(on_host) - index_before
        trace = read_trace(output)
    written -= disk_before
    daemons = {pid: daemon for sample in samples for pid, daemon in sample.daemons.items()}
    yield from daemon_rows(samples, daemons, trace, seconds)
    yield {
        "disk": "ext4",
        "seconds": round(seconds),
        "mib_per_day": mib_per_day(written["bytes"], seconds),
        "journal_mib_per_day": mib_per_day(trace.journal_bytes, seconds) if trace else None,
        "writes_per_day": per_day(written["writes"], seconds),
        "flushes_per_day": per_day(written["flushes"], seconds),
    }
    yield force_checkpoint(on_host, disk, per_day(entries, seconds))
    if trace:
        yield from file_rows(trace, daemons, paths | paths_by_inode(disk), seconds)
    for request, count in requested.most_common():
        yield {"request": request, "per_day": per_day(count, seconds)}


def main() -> None:
    load, window, cgroup, disk, *on_host = sys.argv[1:]
    for row in measure(int(window), cgroup, Path(disk), on_host):
        print(json.dumps({"load": load} | row), flush=True)


if __name__ == "__main__":
    main()

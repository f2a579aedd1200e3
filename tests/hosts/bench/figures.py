"""Parsing and arithmetic for measure.py."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

MIB = 1 << 20
SECTOR_BYTES = 512
SECONDS_PER_DAY = 86_400
UNIT_NAMES = {"systemd-journald": "journald", "init": "systemd"}
TRACE_LINE = re.compile(r"\s*(?P<pid>-?\d+)\s+\w+:(?P<event>\w+):\s+(?P<fields>.*)")


def daemon_of(cgroups: str, host: str) -> str | None:
    """Names the daemon of a process from /proc/PID/cgroup, or returns None if it is outside the host's cgroup."""
    paths = [line.partition(f"/{host}/")[2] for line in cgroups.splitlines()]
    if any("kubepods" in path for path in paths):
        return "pods"
    for path in paths:
        if unit := re.search(r"([^/]+)\.(service|scope)(/|$)", path):
            return UNIT_NAMES.get(unit[1], unit[1])
    return None


def numbers(text: str) -> dict[str, int]:
    """Parses the numeric lines of /proc/PID/status, io or smaps_rollup."""
    return {key: int(value) for key, value in re.findall(r"^(\w+):\s+(\d+)(?: kB)?$", text, re.MULTILINE)}


def start_and_cpu_ticks(stat: str) -> tuple[int, int]:
    """Parses /proc/PID/stat. The CPU time includes children that have exited, such as iptables and runc."""
    fields = stat.rpartition(") ")[2].split()
    return int(fields[19]), sum(map(int, fields[11:15]))


def disk_counters(stat: str) -> Counter[str]:
    """Parses /sys/dev/block/DEVICE/stat."""
    fields = [int(value) for value in stat.split()]
    return Counter(writes=fields[4], bytes=fields[6] * SECTOR_BYTES, flushes=fields[15])


def request_counts(metrics: str) -> Counter[str]:
    """Sums apiserver_request_total by verb and resource."""
    counts: Counter[str] = Counter()
    for text, value in re.findall(r"^apiserver_request_total\{(.*)\} (\S+)$", metrics, re.MULTILINE):
        labels = dict(re.findall(r'(\w+)="([^"]*)"', text))
        target = "/".join(filter(None, (labels.get("resource"), labels.get("subresource", "").lstrip("/"))))
        counts[f"{labels['verb']} {target}".strip()] += int(float(value))
    return counts


@dataclass(frozen=True)
class CounterId:
    """One cumulative counter of one process or thread. `start` distinguishes processes with the same ID."""

    daemon: str
    name: str
    task: int
    start: int


def increases(first: Mapping[CounterId, int], latest: Mapping[CounterId, int]) -> Counter[tuple[str, str]]:
    """Sums the increases by daemon and counter name. A task that started after the first sample counts from zero."""
    sums: Counter[tuple[str, str]] = Counter()
    for key, value in latest.items():
        sums[key.daemon, key.name] += value - first.get(key, 0)
    return sums


@dataclass
class Trace:
    """File counters are keyed by PID and inode."""

    syncs: Counter[tuple[int, int]] = field(default_factory=Counter)
    writes: Counter[tuple[int, int]] = field(default_factory=Counter)
    bytes: Counter[tuple[int, int]] = field(default_factory=Counter)
    parents: dict[int, int] = field(default_factory=dict)
    journal_bytes: int = 0


def parse_trace(lines: Iterable[str]) -> Trace:
    """Parses the output of `perf script -F pid,event,trace`."""
    trace = Trace()
    for line in filter(None, map(TRACE_LINE.match, lines)):
        if line["event"] == "block_bio_queue":
            if write := re.match(r"\S+ F?W\w* \d+ \+ (\d+) .*\[jbd2/", line["fields"]):
                trace.journal_bytes += int(write[1]) * SECTOR_BYTES
            continue
        fields = {key: int(value, 0) for key, value in re.findall(r"(\w+) (0x[0-9a-f]+|\d+)\b", line["fields"])}
        key = int(line["pid"]), fields["ino"]
        if line["event"] == "ext4_sync_file_enter":
            trace.syncs[key] += 1
            trace.parents[fields["ino"]] = fields["parent"]
        else:
            trace.writes[key] += 1
            trace.bytes[key] += fields["copied"] if "copied" in fields else fields["length"]
    return trace


def per_day(count: float, seconds: float) -> int:
    return round(count * SECONDS_PER_DAY / seconds)


def mib_per_day(count: int, seconds: float) -> float:
    return round(per_day(count, seconds) / MIB, 1)

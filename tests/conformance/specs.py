"""Selects specs by name, applies the skip list, and splits the rest into batches."""

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

REASONS = (
    "cloud-provider", "windows", "ssh", "control-plane-pods", "more-than-three-nodes", "disruptive", "flaky",
    "downstream-patch", "hardware", "kernel", "image", "spec-fault",
)  # fmt: skip
# Results are saved after each batch. Parallel batches are large because each one waits for its slowest spec.
PARALLEL_BATCH = 500
SERIAL_BATCH = 20


@dataclass(frozen=True)
class Spec:
    name: str
    is_serial: bool


@dataclass(frozen=True)
class Skip:
    """One pattern of the skip list, with the fields of its heading."""

    reason: str
    condition: str | None
    note: str
    pattern: re.Pattern[str]


def is_conformance(name: str) -> bool:
    return "[Conformance]" in name


def sig(name: str) -> str:
    found = re.search(r"\[(sig-[\w-]+)\]", name)
    return found[1] if found else "other"


def is_in_scope(name: str, wide: bool) -> bool:
    # The other tags mark off-by-default features whose specs do not name their gate.
    off = r"\[Feature:(OffByDefault|CBOR|StorageVersionAPI|PodLogsQuerySplitStreams|volumegroupsnapshot)\]"
    # Beta API versions are off by default too.
    off += r"|\[DRA\].* with v1beta[12] API "
    return is_conformance(name) or (wide and not re.search(off, name))


def needs_only(name: str, turned_on: set[str], off: set[str]) -> bool:
    """Whether a spec names a gate in `turned_on`, and none that stays `off`."""
    gates = set(re.findall(r"\[FeatureGate:(\w+)\]", name))
    return bool(gates & turned_on) and not gates & off


def parse_skips(text: str) -> list[Skip]:
    """Parses the format that skips.txt describes. Raises ValueError with the line number."""
    skips, heading = [], None
    for number, line in enumerate(text.removeprefix("\ufeff").splitlines(), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        where = f"skip list, line {number}"
        if not line[0].isspace():
            heading = re.fullmatch(r"([\w-]+)(?: \((stand-ins|without [\w -]+)\))?: (\S.*)", line)
            if not heading or heading[1] not in REASONS:
                raise ValueError(f"{where}: expected 'REASON [(CONDITION)]: NOTE'; reasons are {', '.join(REASONS)}")
        elif not heading:
            raise ValueError(f"{where}: a pattern must follow a reason")
        else:
            try:
                skips.append(Skip(heading[1], heading[2], heading[3], re.compile(line.strip())))
            except re.error as error:
                raise ValueError(f"{where}: {error}") from error
    return skips


def applies(skip: Skip, stand_ins: bool, is_available: Callable[[str], bool]) -> bool:
    if skip.condition is None:
        return True
    if skip.condition == "stand-ins":
        return stand_ins
    return not all(map(is_available, skip.condition.split()[1:]))


def exclusions(names: Iterable[str], skips: list[Skip]) -> dict[str, str]:
    """Maps each excluded spec to its first matching reason. Conformance specs are never excluded."""
    excluded = {}
    for name in names:
        skip = next((skip for skip in skips if skip.pattern.search(name)), None)
        if skip and not is_conformance(name):
            excluded[name] = f"{skip.reason}: {skip.note}"
    return excluded


def batches(specs: list[Spec], phase: str) -> Iterator[list[Spec]]:
    """Yields the parallel batches, then the serial ones. Slow specs share batches, so that their waits overlap."""

    def order(spec: Spec) -> tuple[bool, bool, bool, str]:
        return not is_conformance(spec.name), "[Feature:HPA]" in spec.name, "[Slow]" in spec.name, spec.name

    ordered = sorted(specs, key=order)
    for name, size in [("parallel", PARALLEL_BATCH), ("serial", SERIAL_BATCH)]:
        if phase in (name, "all"):
            chosen = [spec for spec in ordered if spec.is_serial == (name == "serial")]
            yield from (chosen[start : start + size] for start in range(0, len(chosen), size))

"""The sequence of faults for a seed. No IO."""

import itertools
import random
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

CONTROL_PLANES = ("cp-1", "cp-2", "cp-3")
WORKERS = ("node-1", "node-2")
HOSTS = (*CONTROL_PLANES, *WORKERS)
NODE_UNITS = ("containerd", "kubelet", "kube-proxy", "kube-podnet", "kube-certs")
CONTROL_PLANE_UNITS = (
    "kube-store", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-dns", "kube-metrics",
    "kube-dashboard", "kube-virtual-ip",
)  # fmt: skip
ONCE = ("upgrade", "restore", "fleet-upgrade")
VOLUME_KINDS = ("full-volume", "move-volume")
KINDS = (
    *ONCE, "partition", "partition-all", "reboot", "power-cut", "drain", "full-disk", "new-address", "store-quota",
    *VOLUME_KINDS,
    *(f"kill-{unit}" for unit in NODE_UNITS + CONTROL_PLANE_UNITS),
)  # fmt: skip


@dataclass(frozen=True)
class Fault:
    kind: str
    hosts: tuple[str, ...]
    # The time between the fault and its repair.
    seconds: int = 0


def draw(kind: str, rng: random.Random) -> Fault:
    def some(hosts: Sequence[str], most: int) -> tuple[str, ...]:
        return tuple(rng.sample(hosts, rng.randint(1, most)))

    match kind:
        case "upgrade" | "restore":
            return Fault(kind, HOSTS)
        case "partition":
            # Long enough for the nodes to become unreachable and their pods to be evicted.
            return Fault(kind, some(HOSTS, 2), rng.randint(80, 110))
        case "partition-all":
            return Fault(kind, HOSTS, rng.randint(20, 70))
        case "power-cut":
            return Fault(kind, some(HOSTS, 3), rng.randint(5, 90))
        case "full-disk":
            return Fault(kind, some(HOSTS, 1), rng.randint(40, 70))
        case "reboot" | "drain":
            return Fault(kind, some(HOSTS, 1), rng.randint(5, 20))
        case "new-address":
            return Fault(kind, some(WORKERS, 1), rng.randint(5, 20))
        case "store-quota":
            # The host on which the operator recovers the store.
            return Fault(kind, some(CONTROL_PLANES, 1), rng.randint(20, 70))
        case "full-volume" | "move-volume":
            # The volume is on either worker.
            return Fault(kind, WORKERS, rng.randint(20, 40))
        case "fleet-upgrade":
            # All hosts are upgraded. This one loses power during its turn.
            return Fault(kind, some(HOSTS, 1), rng.randint(5, 60))
    hosts = HOSTS if kind.removeprefix("kill-") in NODE_UNITS else CONTROL_PLANES
    return Fault(kind, some(hosts, len(hosts)))


def spare_address(current: str, taken: Collection[str]) -> str:
    """Returns the next free address after `current`, among those that end in 20 to 99."""
    network, _, last = current.rpartition(".")
    candidates = (f"{network}.{20 + (int(last) - 20 + step) % 80}" for step in range(1, 80))
    return next(address for address in candidates if address not in taken)


def plan(seed: int, kinds: Sequence[str]) -> tuple[list[Fault], Iterator[Fault]]:
    """Returns one fault of each kind, with the upgrade first, and further faults to fill the remaining time."""
    rng = random.Random(seed)

    def shuffled(names: Sequence[str]) -> list[Fault]:
        return [draw(kind, rng) for kind in rng.sample(names, len(names))]

    required = sorted(shuffled(kinds), key=lambda fault: fault.kind != "upgrade")
    repeated = [kind for kind in kinds if kind not in ONCE]
    return required, itertools.chain.from_iterable(iter(lambda: shuffled(repeated), []))

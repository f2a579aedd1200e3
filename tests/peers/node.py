"""Compares the kubelet and kube-proxy with upstream's, on a new local node with our control plane in each round."""

import random
import statistics
import time

import local_node
import measure
from local_node import pod, side, start

SLOW_PODS = 6


def run(kubelet: measure.Process) -> measure.Rows:
    seeded = random.Random(1)
    delays = [seeded.uniform(0.3, 5) for _ in range(SLOW_PODS)]
    waits = [start([pod(f"slow-{number}", delay)]) - delay for number, delay in enumerate(delays)]
    machine, own = measure.machine_cpu_ms(), kubelet.cpu_ms()
    burst = start([pod(f"burst-{number}") for number in range(args.pods)])
    rows = {
        "one pod Ready, less its program's start, s": statistics.median(waits),
        f"{args.pods} pods Ready, s": burst,
        "the machine's CPU per start, ms": (measure.machine_cpu_ms() - machine) / args.pods,
        "the kubelet's CPU per start, ms": (kubelet.cpu_ms() - own) / args.pods,
    }
    time.sleep(15)
    rows["the kubelet's idle CPU, %"] = kubelet.idle_percent(args.seconds)
    return rows | {"the kubelet's memory, MiB": kubelet.memory_mib()}


parser = measure.parser(__doc__)
parser.add_argument("--pods", type=int, default=94, choices=range(1, 105), metavar="N", help="at once (default: 94)")
args = parser.parse_args()
sides = {
    "ours": side(run, args.bin, has_crun=True),
    "ours with runc": side(run, args.bin, has_crun=False),
    "upstream with runc": side(run, local_node.upstream_programs(args), has_crun=False),
}
measure.compare("node", args, sides)

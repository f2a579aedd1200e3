"""Compares kube-proxy with upstream's. CPU time includes their commands, and a metrics request for each change."""

import subprocess
import time
import urllib.request
from functools import partial
from pathlib import Path

import measure
import services

SYNC_COUNT = "kubeproxy_sync_proxy_rules_duration_seconds_count"
# Upstream's would change settings of the whole machine.
FLAGS = ["--conntrack-max-per-core=0", "--oom-score-adj=0", "--cluster-cidr=10.128.0.0/9"]


def syncs() -> float:
    try:
        with urllib.request.urlopen("http://127.0.0.1:10249/metrics") as page:
            lines = page.read().decode().splitlines()
    except OSError:
        return 0
    return sum(float(line.split()[-1]) for line in lines if line.startswith(SYNC_COUNT) and "IPv6" not in line)


def run(program: Path, mode: str) -> measure.Rows:
    subprocess.run(["nft", "flush", "ruleset"], check=True)
    flags = [f"--kubeconfig={services.KUBECONFIG}", f"--hostname-override={services.NODE}", f"--proxy-mode={mode}"]
    started = time.monotonic()
    with measure.daemon(program, *flags, *FLAGS) as proxy:
        measure.wait_until(lambda: syncs() > 0)
        rows = {"first sync, s": time.monotonic() - started}
        time.sleep(5)
        rows["idle CPU, %"] = proxy.idle_percent(args.seconds)
        api, first, before = measure.Api(services.KUBECONFIG), syncs(), proxy.cpu_ms()
        for change in range(2 * args.changes):
            number = change // 2 % args.services
            endpoints = services.endpoint_slice(number, args.endpoints + 1 - change % 2)
            api.call("PUT", f"{services.SLICES}/service-{number}", endpoints)
            # The default minSyncPeriod.
            time.sleep(1)
            measure.wait_until(lambda earlier=first + change: syncs() > earlier)
        rows["CPU per endpoint change, ms"] = (proxy.cpu_ms() - before) / (2 * args.changes)
        return rows | {"memory, MiB": proxy.memory_mib()}


parser = measure.parser(__doc__)
services.add_arguments(parser)
parser.add_argument("--modes", default="iptables,nftables", help="default: iptables,nftables")
parser.add_argument("--changes", type=int, default=10, metavar="N", help="endpoints to add and remove (default: 10)")
args = parser.parse_args()
with services.cluster(args):
    for mode in args.modes.split(","):
        programs = {"ours": args.bin / "kube-proxy", "upstream": args.peer / "kube-proxy"}
        measure.compare(mode, args, {side: partial(run, path, mode) for side, path in programs.items()})

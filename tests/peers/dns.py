"""Compares kube-dns with CoreDNS. dnsperf asks for every Service, and for as many names that do not exist."""

import re
import subprocess
import time
from functools import partial
from pathlib import Path

import measure
import services

# The parts of upstream's default configuration that answer these queries.
COREFILE = f""".:53 {{
    kubernetes cluster.local {{
        kubeconfig {services.KUBECONFIG}
    }}
    cache 30
}}
"""


def dnsperf(*flags: str) -> str:
    return subprocess.check_output(["dnsperf", "-s", "127.0.0.1", "-d", "questions", *flags], text=True)


def run(*command: str | Path) -> measure.Rows:
    with measure.daemon(*command) as server:
        measure.wait_until(lambda: "NOERROR" in dnsperf("-l", "0.1", "-Q", "10", "-t", "0.2"))
        time.sleep(2)
        before = server.cpu_ms()
        report = dnsperf("-l", str(args.seconds))
        cpu, answers = server.cpu_ms() - before, int(report.partition("Queries completed:")[2].split()[0])
        paced = dnsperf("-l", str(args.seconds), "-Q", "1000", "-v")
        latencies = sorted(float(seconds) for seconds in re.findall(r"^> N\S+ \S+ A (\S+)$", paced, re.M))
        return {
            "time per 1,000 queries, ms": args.seconds * 1e6 / answers,
            "CPU per 1,000 queries, ms": cpu * 1000 / answers,
            "p99 at 1,000 a second, ms": latencies[len(latencies) * 99 // 100] * 1000,
            "memory, MiB": server.memory_mib(),
        }


parser = measure.parser(__doc__)
services.add_arguments(parser)
args = parser.parse_args()
names = [f"{name}-{number}" for number in range(args.services) for name in ("service", "missing")]
Path("questions").write_text("".join(f"{name}.default.svc.cluster.local A\n" for name in names))
Path("Corefile").write_text(COREFILE)
with services.cluster(args):
    ours = partial(run, args.bin / "kube-dns", f"--kubeconfig={services.KUBECONFIG}", "--bind-address=127.0.0.1:53")
    measure.compare("dns", args, {"ours": ours, "CoreDNS": partial(run, args.peer / "coredns")})

"""Runs a prebuilt Kubernetes v1.36 e2e suite on a new local cluster. Without --suite, builds and runs the 1.20 suite,
which accepts only --focus, --skip and --dir."""

import argparse
import fcntl
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections import Counter
from pathlib import Path

import ginkgo
import offline
import runtimes
import specs
from cluster import Cluster
from results import Journal, Result, junit, summary
from stand_ins import StandIns

EPILOG = """BUILT=1 uses the programs of PROFILE (default: local) without building them.
The exit status is 1 if a spec failed, 2 for other errors, and 3 if selected specs have not run yet."""
# The capabilities that the skip list can name, with their bit numbers.
CAPABILITIES = {"CAP_SYS_RESOURCE": 24}
SUITE_VERSION = "1.36"
SHARED = Path(__file__).parents[2] / "crates/shared"
# The suite reaches the kinds that became stable after its version through these APIs.
BETA_APIS = "certificates.k8s.io/v1beta1=true,resource.k8s.io/v1beta2=true"


def regex(text: str) -> re.Pattern[str]:
    try:
        return re.compile(text)
    except re.error as error:
        raise argparse.ArgumentTypeError(f"invalid regular expression: {error}") from error


def positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError("must be a positive integer")
    return int(text)


def absolute(text: str) -> Path:
    return Path(text).resolve()


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("hack/conformance", description=__doc__, epilog=EPILOG, allow_abbrev=False)
    add = parser.add_argument
    add("--suite", type=absolute, required=True, metavar="DIR", help="directory with e2e.test, ginkgo and agnhost")
    add("--wide", action="store_true", help="add the specs of all default-on features, except the skip list")
    add("--focus", type=regex, default="", metavar="REGEX", help="select only specs whose names match")
    add("--skip", type=regex, metavar="REGEX", help="leave out specs whose names match")
    add("--skip-list", type=Path, default=Path(__file__).with_name("skips.txt"), metavar="FILE", help="for --wide")
    add("--list", action="store_true", help="print the selected specs with their phase or skip reason, and exit")
    add("--phase", choices=["all", "parallel", "serial"], default="all", help="default: all")
    add("--procs", type=positive, default=8, metavar="N", help="concurrent specs in the parallel phase (default: 8)")
    add("--nodes", type=int, choices=[1, 2, 3], help="default: 2, or 3 with --wide")
    add("--proxy-mode", choices=["iptables", "nftables"], default="iptables", help="default: iptables")
    add_runtime = parser.add_mutually_exclusive_group().add_argument
    add_runtime("--cri-o", type=absolute, metavar="DIR", help="run pods on CRI-O: the directory with crio and pinns")
    add_runtime("--docker", type=absolute, metavar="DIR", help="or on Docker: with dockerd, docker and cri-dockerd")
    add("--kubeadm-security", action="store_true", help="encrypt Secrets and write an audit log, as kubeadm does")
    add("--kubernetes-version", choices=["1.36", "1.37"], default=SUITE_VERSION, help="the cluster's; default: 1.36")
    add("--images", choices=["auto", "real", "stand-ins"], default="auto", help="auto: real ones if they are reachable")
    add("--extra-arg", action="append", default=[], metavar="COMPONENT=FLAG", help="as for coxswain up")
    add("--time-limit", type=positive, metavar="MINUTES", help="stop after this time, and keep finished results")
    add("--resume", action="store_true", help="keep the results in --dir, and run only specs that have none")
    add("--retry-failed", action="store_true", help="like --resume, and also run failed specs again")
    add("--merge", type=absolute, action="append", default=[], metavar="DIR", help="add the results of another --dir")
    add("--dir", type=absolute, required=True, help="directory for results and logs (default: target/conformance)")
    add("--bin", type=absolute, required=True, metavar="DIR", help="with BUILT=1, the directory of Coxswain's programs")
    add("--check-arguments", action="store_true", help=argparse.SUPPRESS)
    parser.usage = "%(prog)s --suite DIR [--wide] [OPTION]..."
    args = parser.parse_args()
    for name in ["e2e.test", "ginkgo"] + (["agnhost"] if args.images == "stand-ins" else []):
        if not shutil.which(args.suite / name):
            parser.error(f"{args.suite / name} is missing or not executable")
    for directory, names in [(args.cri_o, ["crio", "pinns"]), (args.docker, ["dockerd", "docker", "cri-dockerd"])]:
        for name in names if directory else []:
            if not shutil.which(directory / name):
                parser.error(f"{directory / name} is missing or not executable")
    if (args.cri_o or args.docker) and args.wide:
        parser.error("--wide needs containerd")
    args.nodes = args.nodes or (3 if args.wide else 2)
    if args.wide:
        # As in upstream's test clusters.
        args.extra_arg.insert(0, "kube-controller-manager=--terminated-pod-gc-threshold=100")
        if args.kubernetes_version != SUITE_VERSION:
            args.extra_arg.insert(0, f"kube-apiserver=--runtime-config={BETA_APIS}")
    return args


def is_registry_reachable() -> bool:
    try:
        urllib.request.urlopen("https://registry.k8s.io/v2/", timeout=5).close()
    except OSError as error:
        return getattr(error, "code", None) == 401
    return True


def has_capability(name: str) -> bool:
    """Whether root has a capability on this host. Reads the bounding set, because --list does not need root."""
    bounding_set = Path("/proc/self/status").read_text().partition("CapBnd:")[2].split()[0]
    return bool(int(bounding_set, 16) >> CAPABILITIES[name] & 1)


def gates_at(version: str) -> tuple[set[str], set[str]]:
    """Returns the gates that are off in the suite's version and on in `version`, and those that stay off."""
    rows = re.findall(r"^    (\w+): (?:OFF|ON_IN_1_(\d+)),", (SHARED / "features/src/gate.rs").read_text(), re.M)
    turned_on = {gate for gate, minor in rows if minor and int(minor) <= int(version.split(".")[1])}
    fixed = (SHARED / "daemon/data/feature-gates.txt").read_text().partition("[off]")[2].partition("[ignored]")[0]
    return turned_on, ({gate for gate, _ in rows} - turned_on) | set(re.sub("#.*", "", fixed).split())


def select(args: argparse.Namespace, skips: list[specs.Skip]) -> tuple[list[specs.Spec], dict[str, str]]:
    """Returns the selected specs, and the reasons for those among them that the skip list excludes."""

    gates = gates_at(args.kubernetes_version)

    def is_selected(name: str) -> bool:
        is_skipped = args.skip and args.skip.search(name)
        is_in_scope = specs.is_in_scope(name, args.wide) or (args.wide and specs.needs_only(name, *gates))
        return is_in_scope and bool(args.focus.search(name)) and not is_skipped

    def is_available(name: str) -> bool:
        if name in CAPABILITIES:
            return has_capability(name)
        return bool((args.suite / name).exists() or (args.images == "real" and name != "manifests"))

    selected = [spec for spec in ginkgo.list_specs(args.suite) if is_selected(spec.name)]
    if not selected:
        raise ValueError("no spec matches" + ("" if args.wide else "; specs beyond conformance need --wide"))
    skips = [skip for skip in skips if specs.applies(skip, args.images == "stand-ins", is_available)]
    return selected, specs.exclusions((spec.name for spec in selected), skips)


def remove_work(args: argparse.Namespace, logs: Path) -> None:
    """Removes the cluster and images of this run, or of an earlier one that was killed."""
    link = args.dir / "work"
    if link.is_symlink():
        work = link.resolve()
        if work.exists() and work.name.startswith("coxswain-e2e-"):
            Cluster(args.bin, work).remove(logs)
            shutil.rmtree(work)
        link.unlink()


def other_runtime(args: argparse.Namespace) -> runtimes.Runtime | None:
    if args.cri_o:
        return runtimes.crio(args.cri_o, args.images == "stand-ins")
    return runtimes.docker(args.docker, args.images == "stand-ins") if args.docker else None


def start_cluster(args: argparse.Namespace, cluster: Cluster) -> None:
    cluster.kubeadm_security = args.kubeadm_security
    cluster.kubernetes_version = args.kubernetes_version
    if runtime := other_runtime(args):
        cluster.mounts.append(f"{runtime.programs}:{runtimes.PROGRAMS}:ro")
    cluster.up(args.nodes, args.proxy_mode, args.images == "stand-ins", args.dual_stack, args.extra_arg)
    if runtime:
        runtimes.start(cluster, runtime, has_capability("CAP_SYS_RESOURCE"))
    if args.wide:
        cluster.prepare_wide(args.suite / "manifests")


def run_settings(args: argparse.Namespace, version: str) -> dict[str, str]:
    """The settings that the summary names, and that all parts of a resumed or merged run must share."""
    settings = {"suite": version, "images": args.images, "proxy mode": args.proxy_mode}
    if runtime := other_runtime(args):
        settings["runtime"] = runtime.name
    if args.kubeadm_security:
        settings["security"] = "kubeadm"
    if args.kubernetes_version != SUITE_VERSION:
        settings["cluster"] = args.kubernetes_version
    return settings


def run_batches(args: argparse.Namespace, batches: list[list[specs.Spec]], journal: Journal) -> None:
    interrupted = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: interrupted.set())
    deadline = time.monotonic() + 60 * (args.time_limit or float("inf"))

    def should_stop() -> bool:
        return interrupted.is_set() or time.monotonic() > deadline

    logs = args.dir / time.strftime("%Y%m%d-%H%M%S")
    remove_work(args, logs / "killed-cluster")
    # A cluster needs a short path.
    work = Path(tempfile.mkdtemp(prefix="coxswain-e2e-", dir="/var/tmp"))
    (args.dir / "work").symlink_to(work)
    try:
        cluster = Cluster(args.bin, work)
        os.environ.update(KUBECONFIG=str(cluster.kubeconfig), HOME=str(work))
        # The suite directory can supply kubectl, and a newer runc for the nodes.
        os.environ["PATH"] = f"{args.suite}:{os.environ['PATH']}"
        if args.images == "stand-ins":
            (work / "blobs").mkdir()
            offline.serve(StandIns(args.suite, args.bin / "pause", work / "blobs"))
        start_cluster(args, cluster)
        print(f"To inspect the cluster: nsenter -n -t {os.getpid()} kubectl --kubeconfig {cluster.kubeconfig} ...")
        for index, batch in enumerate(batches, 1):
            if should_stop():
                break
            procs, output = 1 if batch[0].is_serial else min(args.procs, len(batch)), logs / f"batch-{index}"
            output.mkdir(parents=True)
            print(f"Batch {index} of {len(batches)}: {len(batch)} specs, {procs} at a time; see {output}/ginkgo.log")
            results = ginkgo.run(args.suite, cluster.kubeconfig, args.nodes, batch, procs, output, should_stop)
            journal.add(results)
            counts = Counter(result.state for result in results.values())
            print(f"  {counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    finally:
        remove_work(args, logs / "cluster")


def write_reports(directory: Path, journal: Journal, selected: list[specs.Spec], excluded: dict[str, str]) -> int:
    """Reports the selected specs and the results of earlier parts. Returns the exit status."""
    results = {spec.name: Result("not run") for spec in selected} | journal.results
    results |= {name: Result("excluded", reason) for name, reason in excluded.items()}
    text = ", ".join(f"{key}: {value}" for key, value in journal.settings.items())
    text += f", parts: {journal.parts}\n\n{summary(results)}"
    (directory / "junit.xml").write_bytes(junit(results))
    (directory / "summary.txt").write_text(text)
    print(f"\n{text}\nWrote junit.xml and summary.txt in {directory}")
    states = {result.state for result in results.values()}
    return 1 if "failed" in states else 3 if "not run" in states else 0


def main() -> int:
    args = parse_arguments()
    skips = specs.parse_skips(args.skip_list.read_text())
    if args.check_arguments:
        return 0
    if args.images == "auto":
        args.images = "real" if is_registry_reachable() else "stand-ins"
    if args.images == "stand-ins" and os.geteuid() == 0:
        offline.isolate()
    selected, excluded = select(args, skips)
    if args.list:
        for spec in selected:
            print(excluded.get(spec.name, "serial" if spec.is_serial else "parallel"), spec.name, sep="\t")
        return 0

    args.dual_stack = any("[Feature:IPv6DualStack]" in spec.name for spec in selected if spec.name not in excluded)
    args.dir.mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(args.dir, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        raise RuntimeError(f"another run is using {args.dir}; choose another --dir") from error
    version = subprocess.check_output([args.suite / "e2e.test", "--version"], text=True).splitlines()[-1]
    path, resume = args.dir / "results.json", args.resume or args.retry_failed or bool(args.merge)
    if path.exists() and not resume:
        path.replace(args.dir / "results.previous.json")
    journal = Journal(path, run_settings(args, version), resume)
    for other in args.merge:
        journal.merge(other / "results.json")
    done = {name for name, result in journal.results.items() if not (args.retry_failed and result.state == "failed")}
    pending = [spec for spec in selected if spec.name not in done and spec.name not in excluded]
    try:
        if batches := list(specs.batches(pending, args.phase)):
            journal.parts += 1
            run_batches(args, batches, journal)
    finally:
        status = write_reports(args.dir, journal, selected, excluded)
    return status


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (OSError, ValueError, RuntimeError, subprocess.CalledProcessError) as failure:
        print(f"error: {failure}", file=sys.stderr)
        sys.exit(2)

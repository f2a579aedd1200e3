"""Runs PostgreSQL on five kubeadm hosts under seeded faults, and checks that its data and isolation survive."""

import argparse
import ctypes
import itertools
import random
import shutil
import signal
import sys
import tempfile
from pathlib import Path

import checker
import clocks
import data_loss
import doctor
import faults
import offline
import volume_faults
from environment import Environment
from machines import Failure, Machines, require, shell
from observers import History
from schedule import KINDS, VOLUME_KINDS, WORKERS, Fault, plan
from small_cluster import SmallCluster
from workloads import Images

CLONE_NEWNS = 0x20000
# These are no faults of the five hosts. Each runs before them, on a cluster of its own.
SCENARIOS = {"data-loss": data_loss.run, "clocks": clocks.run}
# The programs of new.deb with a higher version, so that --package needs no second file.
NEWER_PACKAGE = """dpkg-deb --raw-extract shared/new.deb tree
sed -i '/^Version:/s/$/+fleet/' tree/DEBIAN/control
sed -i 's/$/+fleet/' tree/usr/lib/coxswain/version
dpkg-deb -Znone --build tree shared/newer.deb
rm -r tree"""


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="hack/test soak", description=__doc__)
    add = parser.add_argument
    add("--minutes", type=int, default=60, help="how long to inject faults (default: 60); each runs at least once")
    add("--seed", type=int, default=random.randrange(1 << 31), help="selects the faults' order, hosts and durations")
    kinds = (*SCENARIOS, *KINDS)
    add("--only", nargs="+", choices=kinds, default=kinds, metavar="FAULT", help=f"any of: {', '.join(kinds)}")
    add("--package", type=Path, help="test this Debian package instead of the built programs")
    # Without this, the other arguments are only validated, which hack/test does before it builds anything.
    add("--run", action="store_true", help=argparse.SUPPRESS)
    add("--release", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.package and not args.package.is_file():
        parser.error(f"{args.package} is not a file")
    if args.minutes < 0 or len(set(args.only)) < len(args.only):
        parser.error("--minutes must not be negative, and --only must not repeat a fault")
    return args


def copy_inputs(args: argparse.Namespace, machines: Machines) -> None:
    """Afterwards, the run reads nothing from the checkout."""
    work, shared = machines.work, machines.shared
    if "upgrade" in args.only:
        shutil.copy(args.release, shared / "old.deb")
    if args.package:
        shutil.copy(args.package, shared / "new.deb")
    else:
        shell(f"mv $(BUILT=1 hack/package --format deb --version 1 --out {work}) {shared}/new.deb")
    shell(f"dpkg-deb --fsys-tarfile {shared}/new.deb | tar -xO ./usr/lib/coxswain/pause >{work}/pause")
    if "fleet-upgrade" in args.only:
        shell(f"cd {work}\n{NEWER_PACKAGE}")
    offline.serve(Images(work / "pause", work / "blobs"))


def run_fault(env: Environment, fault: Fault, reported: set[str]) -> None:
    history = env.history
    history.log(f"{fault.kind} on {', '.join(fault.hosts)}" + (f" for {fault.seconds} s" if fault.seconds else ""))
    began = history.now()
    with env.recording(fault.kind):
        faults.inject(env, fault)
    with env.recording(f"recovering from {fault.kind}"):
        env.settle()
    with env.recording(f"doctor after {fault.kind}"):
        doctor.await_pass(env, fault)
    env.audit()
    if delays := [delay for _, _, delay in checker.resume_times(history.since(began))]:
        history.log(f"  writes resumed within {max(delays):.0f} s")
    if new := [violation for violation in checker.violations(history.since()) if violation not in reported]:
        reported.update(new)
        for violation in new:
            history.log(f"VIOLATION: {violation}")
        env.machines.save_diagnostics(history.out / f"{began:.0f}-{fault.kind}")


def run_scenario(env: Environment, name: str) -> list[str]:
    history = History(env.history.out / name)
    history.out.mkdir()
    cluster = SmallCluster(env.machines, history, WORKERS)
    try:
        SCENARIOS[name](cluster)
        return []
    except Failure as failure:
        env.machines.save_diagnostics(history.out / "end")
        return [f"{name}: {failure}"]
    finally:
        cluster.remove()


def run(args: argparse.Namespace, env: Environment) -> list[str]:
    copy_inputs(args, env.machines)
    problems = [problem for name in SCENARIOS if name in args.only for problem in run_scenario(env, name)]
    args.only = [kind for kind in args.only if kind not in SCENARIOS]
    return problems + (inject_faults(args, env) if args.only else [])


def inject_faults(args: argparse.Namespace, env: Environment) -> list[str]:
    history, reported = env.history, set()
    with env.recording("the run stopped"):
        history.log("creating the cluster")
        env.create("old" if "upgrade" in args.only else "new")
        deadline = history.now() + 60 * args.minutes
        required, more = plan(args.seed, args.only)
        for fault in itertools.chain(required, itertools.takewhile(lambda _: history.now() < deadline, more)):
            # The old release has no limited volumes. After the upgrade, one goes through all other faults too.
            if fault.kind != "upgrade" and set(args.only) & set(VOLUME_KINDS):
                volume_faults.ensure_database(env)
            run_fault(env, fault, reported)
        env.observers.stop()
        env.audit()
    events = history.since()
    slowest = max((delay for _, _, delay in checker.resume_times(events)), default=0)
    rows, repairs = (len(checker.select(events, kind)) for kind in ("ack", "repair"))
    history.log(f"{rows} acknowledged rows, {repairs} repairs; the slowest recovery took {slowest:.0f} s")
    return checker.violations(events) + checker.gaps(events, list(env.ports), args.only)


def main() -> int:
    args = arguments()
    if not args.run:
        return 0
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    require(ctypes.CDLL(None).unshare(CLONE_NEWNS) == 0, "failed to create a mount namespace")
    shell("mount --make-rprivate /")
    offline.isolate()
    history = History(Path(tempfile.mkdtemp(prefix="coxswain-soak.", dir="/var/tmp")))
    history.log(f"seed {args.seed}; results are in {history.out}")
    (history.out / "work").mkdir()
    env = Environment(Machines(history.out / "work"), history)
    try:
        problems = run(args, env)
        if problems:
            env.machines.save_diagnostics(history.out / "end")
    except KeyboardInterrupt:
        problems = [*checker.violations(history.since()), "the run was interrupted"]
    finally:
        env.observers.stop()
        env.machines.remove()
    for problem in problems:
        history.log(f"FAILED: {problem}")
    history.log(f"{'FAILED' if problems else 'ok'}: seed {args.seed}; results are in {history.out}")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())

"""Faults of the database on a limited volume: the volume fills up, and moves between the workers are interrupted."""

import itertools
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from checker import select
from environment import Environment
from machines import Failure, eventually, require, shell
from observers import PSQL, connection
from schedule import WORKERS, Fault
from workloads import LIMITED

DB = f"{LIMITED}/db-0"
MOVE = f"kubeadm volumes move {LIMITED}/data-db-0"
# A move has more steps than this, so fewer interruptions mean that the failpoints did not work.
MIN_STEPS = 12
# Controllers get this long to act on a half-finished move.
INTERRUPTION_SECONDS = 2


def ensure_database(env: Environment) -> None:
    if DB not in env.ports:
        env.add_database(LIMITED, WORKERS, 1)


def await_write(env: Environment, db: str) -> None:
    began = env.history.now()

    def check() -> None:
        acks = select(env.history.since(began), "ack")
        require(any(ack["db"] == db and ack["sent"] > began for ack in acks), f"no writes to {db}")

    eventually(check)


def fill(env: Environment, fault: Fault) -> None:
    """Only the volume's own database may notice."""
    machines, (host, image) = env.machines, env.volumes[DB]
    filler = f"/var/lib/kubelet/pods/*/volumes/*/{image.rpartition('/')[2]}/filler"
    ballast = f"{' '.join(PSQL)} '{connection(machines.addresses[host], env.ports[DB])}'"
    ballast += " -c 'create temporary table ballast as select generate_series(1, 10000000)'"

    def other_containers() -> set[str]:
        pods = [pod for pod in env.objects("pods") if pod["metadata"]["namespace"] != LIMITED]
        return {status.get("containerID") for pod in pods for status in pod["status"].get("containerStatuses", [])}

    def host_free_mib() -> int:
        return int(shell(f"df -m --output=avail {machines.work / host} | tail -n 1"))

    containers, free = other_containers(), host_free_mib()
    try:
        errors = machines.sh("cp-1", f"! kubectl exec -n {LIMITED} db-0 -- cp /dev/zero /volume/filler 2>&1")
        for error in (errors, shell(f"! {ballast} 2>&1")):
            require("No space left on device" in error, f"the volume is not full: {error}")
        require(free - host_free_mib() < 64, f"the volume took space from {host}")
        time.sleep(fault.seconds)
        machines.retry("cp-1", f"(kubectl why -n {LIMITED} statefulset/db || true) | grep -iE 'full|no space left'")
        for db in set(env.ports) - {DB}:
            await_write(env, db)
        require(other_containers() == containers, "containers of other pods were restarted")
    finally:
        machines.sh(host, f"rm {filler}")
    env.history.add("repair", fault=fault.kind, dbs=[DB])


def move_once(env: Environment, fault: Fault, interrupt: Callable[[str, str], bool], aborts: bool = False) -> bool:
    """Moves the volume to the other worker. `interrupt` runs the command first, and returns whether it failed."""
    [target] = set(WORKERS) - {env.volumes[DB][0]}
    command = f"{MOVE} --to-node {target} --delete-source"
    env.history.add("move", db=DB)
    if was_interrupted := interrupt(command, target):
        time.sleep(INTERRUPTION_SECONDS)
        if aborts:
            env.machines.retry("cp-1", f"out=$({MOVE} --abort 2>&1) || grep 'without --abort' <<<$out")
        eventually(partial(env.machines.sh, "cp-1", command))
    env.history.add("repair", fault=fault.kind, dbs=[DB])
    await_write(env, DB)
    env.audit_volumes()
    require(env.volumes[DB][0] == target, f"the volume is not on {target}")
    return was_interrupted


def fails(env: Environment, command: str) -> bool:
    try:
        env.machines.sh("cp-1", f"{command} 2>&1")
    except Failure as failure:
        env.history.log(f"  interrupted at: {' '.join(str(failure).splitlines()[-1:])[:120]}")
        return True
    return False


def crash(env: Environment, prefix: str, command: str, _target: str) -> bool:
    return fails(env, f"{prefix} {command}")


def during_pause(env: Environment, harm: Callable[[str], object], command: str, target: str) -> bool:
    """Calls `harm` with the target node while the pod is being stopped."""
    with ThreadPoolExecutor() as pool:
        failed = pool.submit(fails, env, command)
        env.machines.sh("cp-1", "until kubectl get pv -o json | grep Paused; do sleep 0.2; done", seconds=120)
        harm(target)
        return failed.result()


def move(env: Environment, fault: Fault) -> None:
    """The command crashes after each step in turn. Then each party to a move dies during its pause."""
    machines = env.machines
    has_failpoints = int(machines.sh("cp-1", "grep -c volume-move- $(realpath $(which kubeadm)) || true"))
    for step in itertools.count():
        # Release builds have no failpoints, so they are killed after longer and longer times.
        prefix = f"FAILPOINTS='volume-move={step}*off->return'" if has_failpoints else f"timeout -s9 {0.3 + step / 2}"
        if not move_once(env, fault, partial(crash, env, prefix), aborts=step % 2 == 1):
            break
    env.history.log(f"  the move was interrupted at {step} steps")
    require(step >= MIN_STEPS, "the move has more steps than that")

    def kill(host: str, unit: str) -> None:
        machines.sh(host, f"systemctl kill --kill-who=main --signal=KILL {unit}")

    def cut_power(host: str) -> None:
        machines.power_off(host)
        time.sleep(fault.seconds)
        machines.boot(host)

    for name, harm in {
        "the source's kubelet is killed": lambda _: kill(env.volumes[DB][0], "kubelet"),
        "the API server is killed": lambda _: kill("cp-1", "kube-apiserver"),
        "the target loses power": cut_power,
        "the source loses power": lambda _: cut_power(env.volumes[DB][0]),
    }.items():
        env.history.log(f"  {name} during the pause")
        move_once(env, fault, partial(during_pause, env, harm))

    def check_leftovers() -> None:
        images = [path for host in WORKERS for path in machines.work.glob(f"{host}/upper/var/lib/coxswain-volumes/*")]
        images = [path for path in images if path.is_file()]
        volumes = [pv for pv in env.objects("pv") if pv["spec"]["claimRef"]["namespace"] == LIMITED]
        require((len(images), len(volumes)) == (1, 1), f"{len(volumes)} PVs and these images are left: {images}")

    eventually(check_leftovers)

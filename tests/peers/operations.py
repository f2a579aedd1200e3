"""Times the kubectl commands that reach the kubelet, beside upstream's. Both sides have our control plane and runc."""

import subprocess
import time
import urllib.request
from pathlib import Path

import images
import local_node
import measure
from local_node import pod, side, start

KUBECTL = ["kubectl", f"--kubeconfig={local_node.KUBECONFIG}"]
FORWARDED_PORT = 18080
KUBELET = "/api/v1/nodes/node-1/proxy"


def kubectl(*arguments: str) -> float:
    """Returns the seconds that the command took."""
    started = time.monotonic()
    subprocess.run([*KUBECTL, *arguments], check=True, stdout=subprocess.DEVNULL)
    return time.monotonic() - started


def download(name: str) -> float:
    with measure.daemon(*KUBECTL, "port-forward", name, f"{FORWARDED_PORT}:8080"):
        measure.wait_until(lambda: measure.listens(FORWARDED_PORT))
        started = time.monotonic()
        with urllib.request.urlopen(f"http://127.0.0.1:{FORWARDED_PORT}/file") as response:
            response.read()
        return time.monotonic() - started


def with_volumes(name: str, count: int) -> dict:
    api, mounted = measure.Api(local_node.KUBECONFIG), pod(name)
    names = [f"{name}-{number}" for number in range(count)]
    for each in names:
        api.call("POST", "/api/v1/namespaces/default/secrets", {"metadata": {"name": each}, "stringData": {"a": "b"}})
    mounted["spec"]["volumes"] = [{"name": each, "secret": {"secretName": each}} for each in names]
    mounted["spec"]["containers"][0]["volumeMounts"] = [{"name": each, "mountPath": f"/{each}"} for each in names]
    del mounted["spec"]["containers"][0]["readinessProbe"]
    return mounted


def pull(name: str, megabytes: int) -> float:
    with images.served(megabytes) as image:
        pulling = pod(name)
        pulling["spec"]["containers"][0]["image"] = image
        del pulling["spec"]["containers"][0]["readinessProbe"]
        return start([pulling])


def at_scale(scale: int) -> measure.Rows:
    name, megabytes, lines, volumes, pods = f"x{scale}", 20 * scale, 8000 * scale, 5 * scale, 4 * scale
    rows = {f"start with {volumes} Secret volumes": start([with_volumes(name, volumes)])}
    with Path("file").open("wb") as file:
        file.truncate(megabytes * 1_000_000)
    kubectl("exec", name, "--", "sh", "-c", f"yes {'x' * 60} | head -n {lines} >/proc/1/fd/1")
    time.sleep(1)
    rows |= {
        f"logs, {lines} lines": kubectl("logs", name),
        f"logs --tail 10, {lines} lines": kubectl("logs", name, "--tail=10"),
        f"cp to a pod, {megabytes} MB": kubectl("cp", "file", f"{name}:/tmp/file"),
        f"exec cat, {megabytes} MB": kubectl("exec", name, "--", "cat", "/tmp/file"),
        f"port-forward, {megabytes} MB": download(name),
        f"pull and start, {megabytes} MB": pull(f"{name}-pull", megabytes),
    }
    start([pod(f"{name}-{number}") for number in range(pods)])
    rows |= {
        f"{path}, {pods} pods": kubectl("get", "--raw", f"{KUBELET}/{path}")
        for path in ("stats/summary", "metrics/resource", "metrics/cadvisor")
    }
    rows[f"exec true, {pods} pods"] = kubectl("exec", name, "--", "true")
    rows[f"drain, {pods} pods"] = kubectl("drain", "node-1", "--force", "--grace-period=1")
    kubectl("uncordon", "node-1")
    return rows


def run(_kubelet: measure.Process) -> measure.Rows:
    return at_scale(1) | at_scale(10)


args = measure.parser(__doc__).parse_args()
sides = {
    "ours": side(run, args.bin, has_crun=False),
    "upstream": side(run, local_node.upstream_programs(args), has_crun=False),
}
measure.compare("seconds", args, sides)

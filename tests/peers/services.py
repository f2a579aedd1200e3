"""A control plane with many Services, whose endpoints are made up."""

import argparse
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from ipaddress import IPv4Address
from pathlib import Path

from measure import Api

NODE = "node-0"
NODES = 300
WRITERS = 8
SLICES = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
KUBECONFIG = Path("cluster/admin.conf")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--services", type=int, default=5000, metavar="N", help="default: 5000")
    parser.add_argument("--endpoints", type=int, default=3, choices=range(1, 63), metavar="N", help="of each Service")


def endpoint_slice(number: int, endpoints: int) -> dict:
    first = IPv4Address("10.128.0.1") + number * 64
    return {
        "metadata": {"name": f"service-{number}", "labels": {"kubernetes.io/service-name": f"service-{number}"}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080}],
        "endpoints": [
            {"addresses": [str(first + nth)], "nodeName": f"node-{(number * 3 + nth) % NODES}"}
            for nth in range(endpoints)
        ],
    }


def create(numbers: range, endpoints: int) -> None:
    api = Api(KUBECONFIG)
    for number in numbers:
        service = {"metadata": {"name": f"service-{number}"}, "spec": {"ports": [{"name": "http", "port": 80}]}}
        api.call("POST", "/api/v1/namespaces/default/services", service)
        api.call("POST", SLICES, endpoint_slice(number, endpoints))


@contextmanager
def cluster(args: argparse.Namespace) -> Iterator[None]:
    coxswain = [args.bin / "coxswain", f"--dir={KUBECONFIG.parent}"]
    subprocess.run([*coxswain, "up", "--control-plane-only", "--kubernetes-version=1.36"], check=True, stdout=2)
    try:
        node = {"metadata": {"name": NODE}, "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}}
        Api(KUBECONFIG).call("POST", "/api/v1/nodes", node)
        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(lambda first: create(range(first, args.services, WRITERS), args.endpoints), range(WRITERS)))
        yield
    finally:
        subprocess.run([*coxswain, "down", "--wipe"], check=True, stdout=2)

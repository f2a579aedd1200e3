"""Shows upstream's kube-scheduler and ours the same random clusters and pods, and prints where they differ.

    placement.py --upstream KUBE-APISERVER --ours KUBE-APISERVER --dir DIR [--rounds N] [--seed S]

Each scheduler is the one beside its API server. An extender notes which nodes are left after the filters, and refuses them
all; where none is, the words are compared. A pod with a claim is let onto the first, and the devices that it gets are compared.
"""

import contextlib
import http.server
import json
import random
import subprocess
import sys
import threading
import time

from clusters import Dice
from servers import arguments, running
from storage import COLLECTIONS, VOLUMES, Storage

NAMESPACES = ["default", "other"]
DEVICES = "/apis/resource.k8s.io/v1"
# For a scheduler's watches of different kinds to catch up with each other.
SETTLE_SECONDS = 1


class Extender(http.server.BaseHTTPRequestHandler):
    feasible = {}

    def do_POST(self):
        asked = json.loads(self.rfile.read(int(self.headers["content-length"])))
        pod, nodes = asked["Pod"], sorted(asked["NodeNames"])
        self.feasible.setdefault((self.path.split("/")[1], pod["metadata"]["name"]), nodes)
        left = nodes[:1] if "resourceClaims" in pod["spec"] else []
        answer = json.dumps({"NodeNames": left, "FailedNodes": {node: "noted" for node in nodes if node not in left}}).encode()
        self.send_response(200)
        self.send_header("content-length", len(answer))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def scheduler(options, name, port, extender, *flags):
    cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(options.dir / "ca.crt")}
    user = {"client-certificate": str(options.dir / "admin.crt"), "client-key": str(options.dir / "admin.key")}
    kubeconfig = {"clusters": [{"name": "c", "cluster": cluster}], "users": [{"name": "u", "user": user}], "current-context": "x"}
    kubeconfig["contexts"] = [{"name": "x", "context": {"cluster": "c", "user": "u"}}]
    (options.dir / f"{name}.conf").write_text(json.dumps(kubeconfig))
    config = {"apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration"}
    config |= {"clientConnection": {"kubeconfig": f"{name}.conf"}, "leaderElection": {"leaderElect": False}}
    config["extenders"] = [{"urlPrefix": f"http://127.0.0.1:{extender}/{name}", "filterVerb": "filter", "nodeCacheCapable": True}]
    (options.dir / f"{name}.json").write_text(json.dumps(config))
    command = [getattr(options, name).resolve().with_name("kube-scheduler"), f"--config={name}.json", "--secure-port=0", *flags]
    with open(options.dir / f"{name}-scheduler.log", "w") as log, subprocess.Popen(command, cwd=options.dir, stdout=log, stderr=log) as process:
        try:
            yield
        finally:
            process.kill()


class Both:
    def __init__(self, servers):
        self.servers = dict(zip(["upstream", "ours"], servers))

    def send(self, method, path, body=None, media_type="application/json"):
        for name, server in self.servers.items():
            answer = server.send(method, path, body, media_type)
            if answer.code >= 300:
                sys.exit(f"{name}: {method} {path}: {answer.text}")

    def found(self, dice, storage):
        for path, body in storage.objects():
            self.send("POST", path, body)
            if path == VOLUMES:
                status = {"status": {"phase": "Bound" if "claimRef" in body["spec"] else "Available"}}
                self.send("PATCH", f"{path}/{body['metadata']['name']}/status", status, "application/merge-patch+json")
        for node in [dice.node(name) for name in storage.nodes]:
            name = node["metadata"]["name"]
            self.send("POST", "/api/v1/nodes", node)
            # Admission has added that it is not ready.
            self.send("PATCH", f"/api/v1/nodes/{name}", {"spec": node["spec"]}, "application/merge-patch+json")
            self.send("POST", f"{DEVICES}/resourceslices", dice.slice(name))
            for pod in [dice.pod(f"on-{name}-{n}", 0.08) for n in range(dice.pick([0, 1, 1, 2, 3]))]:
                pod["spec"]["nodeName"] = name
                self.send("POST", pods(pod), storage.equip(pod))
        time.sleep(SETTLE_SECONDS)

    def clear(self):
        for namespace in NAMESPACES:
            self.send("DELETE", f"/api/v1/namespaces/{namespace}/pods?gracePeriodSeconds=0")
        for path in ["/api/v1/nodes", f"{DEVICES}/resourceslices", *COLLECTIONS]:
            self.send("DELETE", path)

    def place(self, pod, claim):
        """What each made of it."""
        claims = f"{DEVICES}/namespaces/{pod['metadata']['namespace']}/resourceclaims"
        if claim:
            self.send("POST", claims, claim)
            pod["spec"]["resourceClaims"] = [{"name": "gpu", "resourceClaimName": claim["metadata"]["name"]}]
            time.sleep(SETTLE_SECONDS / 5)
        self.send("POST", pods(pod), pod)
        outcomes = [outcome(name, server, pod, claims) for name, server in self.servers.items()]
        if not all(len(of) > 2 for of in outcomes):
            self.send("DELETE", f"{pods(pod)}/{pod['metadata']['name']}?gracePeriodSeconds=0")
        return outcomes


def pods(pod):
    return f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods"


def outcome(whose, server, pod, claims):
    name = pod["metadata"]["name"]
    for _ in range(1000):
        now = server.send("GET", f"{pods(pod)}/{name}").body
        feasible = Extender.feasible.get((whose, name), [])
        if "nodeName" in now["spec"]:
            results = server.send("GET", f"{claims}/{name}").body["status"]["allocation"]["devices"]["results"]
            return feasible, now["spec"]["nodeName"], [(result["request"], result["device"]) for result in results]
        for condition in now["status"].get("conditions", []):
            # What is said of preemption depends on the version.
            return feasible, "" if feasible else condition["message"].split(". ")[0]
        time.sleep(0.02)
    sys.exit(f"{whose}: nothing is said of {name}")


def main():
    parser = arguments(__doc__)
    parser.add_argument("--rounds", default=20, type=int, help="number of clusters, with 25 pods each")
    parser.add_argument("--seed", default=1, type=int, help="random seed of the first cluster")
    options = parser.parse_args()
    extender = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Extender)
    threading.Thread(target=extender.serve_forever, daemon=True).start()
    counts = {"pods": 0, "fit nowhere": 0, "got devices": 0, "have volumes": 0, "differ": 0}
    with (
        running(options) as servers,
        scheduler(options, "upstream", options.port, extender.server_port),
        scheduler(options, "ours", options.port + 1, extender.server_port),
    ):
        both = Both(servers)
        both.send("POST", "/api/v1/namespaces", {"metadata": {"name": "other"}})
        both.send("POST", f"{DEVICES}/deviceclasses", {"metadata": {"name": "gpu"}, "spec": {}})
        for namespace in NAMESPACES:
            both.send("POST", f"/api/v1/namespaces/{namespace}/serviceaccounts", {"metadata": {"name": "default"}})
        for seed in range(options.seed, options.seed + options.rounds):
            compare(both, Dice(random.Random(seed)), seed, counts)
    print(counts)
    sys.exit(counts["differ"] > 0)


def compare(both, dice, seed, counts):
    storage = Storage(dice, seed, [f"node-{seed}-{n}" for n in range(6)])
    both.found(dice, storage)
    for n in range(25):
        claims = dice.chance(0.25)
        pod = dice.pod(f"pod-{seed}-{n}", 0.05 if claims else 0.25)
        claim = dice.claim({"name": pod["metadata"]["name"]}) if claims else None
        theirs, ours = both.place(pod if claims else storage.equip(pod), claim)
        for what, holds in zip(counts, [True, not theirs[0], len(theirs) > 2, "volumes" in pod["spec"], theirs != ours]):
            counts[what] += holds
        if theirs != ours:
            print(f"seed {seed}: {json.dumps(pod)} {json.dumps(claim)}\n    upstream {theirs}\n    ours     {ours}", flush=True)
            # From here on the clusters would not be the same.
            if len(theirs) > 2 or len(ours) > 2:
                break
    both.clear()


if __name__ == "__main__":
    main()

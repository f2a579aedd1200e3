"""Sends hostile bodies to our kube-apiserver: each must be refused with a Status, and cost it bounded memory.

    bombs.py --ours BIN --dir DIR
"""

import json
import re
import resource
import sys
import time
from pathlib import Path

import wire
from servers import arguments, running

MAX_BODY_BYTES = 3 << 20
MAX_RISE_MB = 150
# A server without a bound dies here, and not the machine.
MAX_DATA_BYTES = 4 << 30
JSON, YAML, APPLY = "application/json", "application/yaml", "application/apply-patch+yaml"
PODS = "/api/v1/namespaces/default/pods"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
TARGETS = "/apis/bombs.io/v1/targets"
# Once for each of 2,000 faults, this is over the bound, and does the machine no harm.
LONG = "k" * 100_000


def definition(plural, rule):
    numbers = {"type": "array", "items": {"type": "integer"}}
    long_default = {"type": "string", "default": LONG}
    many = lambda of: {"type": "array", "default": [{}] * 500, "items": {"type": "object", "properties": {"a": of}}}
    properties = {
        "lists": {"type": "object", "additionalProperties": numbers},
        "objects": {"type": "object", "additionalProperties": {"type": "object"}},
        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": True},
        "defaulted": {"type": "array", "items": {"type": "object", "properties": {"a": long_default}}},
        "nested": {"type": "object", "properties": {"a": many(many({"type": "integer", "default": 0}))}},
        "ruled": numbers | {"maxItems": 1000, "x-kubernetes-validations": [{"rule": rule}]},
    }
    schema = {"openAPIV3Schema": {"type": "object", "properties": properties}}
    spec = {"group": "bombs.io", "scope": "Cluster", "names": {"plural": plural, "kind": plural[:-1].title()}}
    spec["versions"] = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    return {"metadata": {"name": f"{plural}.bombs.io"}, "spec": spec}


def target(name="b", **fields):
    return {"apiVersion": "bombs.io/v1", "kind": "Target", "metadata": {"name": name}, **fields}


def pod(containers, annotations=None, **spec):
    metadata = {"name": "b", "annotations": annotations}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": containers, **spec}}


def nested_schema(levels):
    """A definition whose spec.versions.schema.openAPIV3Schema is `not` in `not`, as protobuf."""
    message = b""
    for number in [28] * levels + [1, 4, 7, 2]:
        message = wire.field(number, message)
    return wire.envelope("apiextensions.k8s.io/v1", "CustomResourceDefinition", message)


def bombs():
    """A name, words of the refusal that show it to be the one meant, and the request."""
    aliases = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n},' * 9}]\n" for n in range(12))
    yield "YAML aliases of aliases", "max_nodes", ("POST", PODS, aliases, YAML)
    yield "YAML aliases of a long text", "ScalarBytes", ("POST", PODS, f"a: &a {LONG}\nb: [{'*a,' * 2000}]", YAML)
    deep = '{"apiVersion":"bombs.io/v1","kind":"Target","free":' + '{"free":' * 300_000 + "1" + "}" * 300_001
    yield "deep JSON", "recursion limit", ("POST", TARGETS, deep, JSON)
    yield "deep YAML", "Depth", ("POST", TARGETS, "free:\n" + "- " * 1_000_000, YAML)
    yield "deep protobuf", "too deeply", ("POST", DEFINITIONS, nested_schema(20_000), wire.MEDIA_TYPE)
    yield "a million items as JSON", "contains more than", ("POST", PODS, pod([{}] * 1_000_000), JSON)
    items = wire.envelope("v1", "Pod", wire.field(2, wire.field(2, b"") * 1_000_000))
    yield "a million items as protobuf", "contains more than", ("POST", PODS, items, wire.MEDIA_TYPE)
    misfits = pod([{"name": LONG, "env": [{"name": f"e{n}"} for n in range(2000)] * 2}])
    yield "faults below a long key, applied", "duplicate", ("PATCH", f"{PODS}/b?fieldManager=m", misfits, APPLY)
    faults = target(lists={LONG: ["x"] * 2000})
    yield "faults below a long key, custom", "lists.kkk", ("POST", TARGETS, faults, JSON)
    yield "faults below a long key, both", "lists.kkk", ("PATCH", f"{TARGETS}/b?fieldManager=m", faults, APPLY)
    unknown = target(objects={LONG: {f"u{n}": 1 for n in range(2000)}})
    yield "unknown fields below a long key", "unknown field", ("POST", f"{TARGETS}?fieldValidation=Strict", unknown, JSON)
    copies = [{"op": "copy", "from": "/free", "path": f"/free/{n}"} for n in range(60)]
    yield "copies of copies", "size increase", ("PATCH", f"{TARGETS}/stored", copies, "application/json-patch+json")
    cubic = definition("cubes", "self.map(a, self.map(b, self.map(c, c))).size() > 0")
    yield "CEL that would be costly", "exceeds budget", ("POST", DEFINITIONS, cubic, JSON)
    yield "CEL that is costly", "cost limit", ("POST", TARGETS, target(ruled=[1] * 1000), JSON)
    yield "a long default in every item", "defaults would add", ("POST", TARGETS, target(defaulted=[{}] * 3000), JSON)
    yield "defaults of defaults", "defaults would add", ("POST", TARGETS, target(nested={}), JSON)
    many = [{"name": "c", "image": "i"}] * 3000
    mounted = pod(many, volumes=[{"name": f"kube-api-access-{LONG}"}])
    yield "a long volume in every container", "spec.volumes[0].name", ("POST", PODS, mounted, JSON)
    confined = pod(many, {"container.apparmor.security.beta.kubernetes.io/c": f"localhost/{LONG}"})
    yield "a long profile in every container", "Duplicate value", ("POST", PODS, confined, JSON)
    limited = "/api/v1/namespaces/kube-public/pods"
    yield "many defaults in every container", "LimitRange defaults", ("POST", limited, pod(many), JSON)
    bounded = "/api/v1/namespaces/kube-system/pods"
    distinct = pod([{"name": f"c{n}", "image": "i"} for n in range(3000)])
    yield "many bounds for every container", "max limit to request", ("POST", bounded, distinct, JSON)


def prepare(server):
    """Makes what the bombs are aimed at."""
    make(server, DEFINITIONS, definition("targets", "self.all(a, self.all(b, a == b))"))
    make(server, TARGETS, target("stored", free={"a": "b"}))
    resources = {f"bombs.io/r{n}": "1" for n in range(2000)}
    for namespace, field in [("default", None), ("kube-public", "default"), ("kube-system", "maxLimitRequestRatio")]:
        make(server, f"/api/v1/namespaces/{namespace}/serviceaccounts", {"metadata": {"name": "default"}})
        if field:
            limits = {"metadata": {"name": "b"}, "spec": {"limits": [{"type": "Container", field: resources}]}}
            make(server, f"/api/v1/namespaces/{namespace}/limitranges", limits)


def make(server, path, body):
    """As soon as there is a place for it."""
    deadline = time.monotonic() + 30
    while (answer := server.send("POST", path, body)).code != 201:
        assert answer.code in (404, 503) and time.monotonic() < deadline, answer.text


def peak_mb(server):
    peak = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.pid}/status").read_text())
    return int(peak[1]) // 1024 if peak else sys.exit("the server has died: see ours.log")


def send(server, method, path, body, media_type):
    body = body if isinstance(body, (str, bytes)) else json.dumps(body, separators=",:")
    assert len(body) <= MAX_BODY_BYTES, "it would be refused for its size alone"
    return server.send(method, path, body, media_type)


def main():
    with running(arguments(__doc__, required=["ours"]).parse_args()) as (*_, server):
        prepare(server)
        resource.prlimit(server.pid, resource.RLIMIT_DATA, (MAX_DATA_BYTES, MAX_DATA_BYTES))
        failed = False
        for name, words, request in bombs():
            Path(f"/proc/{server.pid}/clear_refs").write_text("5")  # The peak starts anew.
            before = peak_mb(server)
            answer = send(server, *request)
            rise, status = peak_mb(server) - before, answer.body
            refused = 400 <= answer.code < 500 and status.get("kind") == "Status" and words in status["message"]
            print(f"{name}: {answer.code}, the peak has risen by {rise} MB", flush=True)
            if not refused or rise > MAX_RISE_MB:
                failed = True
                print(f"    FAILED: wanted {words!r} within {MAX_RISE_MB} MB, got {status.get('message', '')[-200:]!r}")
    sys.exit(failed)


if __name__ == "__main__":
    main()

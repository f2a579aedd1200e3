"""Rarer constructs of definitions: what is taken, pruned and owned, and conversions in rules."""

import time

DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
APPLY = "application/apply-patch+yaml"
text = {"type": "string"}
fields = lambda **properties: {"type": "object", "properties": properties}
list_of = lambda items: {"type": "array", "items": items}
map_of = lambda values: {"type": "object", "additionalProperties": values}
ruled = lambda rule: {"type": "integer", "x-kubernetes-validations": [{"rule": rule}]}
free = {"x-kubernetes-preserve-unknown-fields": True}
atomic = {"x-kubernetes-map-type": "atomic"}
keyed = {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]}


def define(what, root, query=""):
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": root}}
    spec = {"group": "d.io", "scope": "Cluster", "names": {"plural": "ds", "kind": "D"}, "versions": [version]}
    ask(what, "POST", DEFINITIONS + query, {"metadata": {"name": "ds.d.io"}, "spec": spec})


for what, root in {
    "described metadata": fields(metadata={"type": "object", "description": "a"}),
    "default without a kind": fields(a={**fields(), **free, "x-kubernetes-embedded-resource": True, "default": {}}),
    "default that cannot stay": fields(a={**ruled("self > oldSelf"), "default": 1}),
}.items():
    define(what, root, "?dryRun=All")

RULES = [
    "!isCIDR('010.0.0.0/8') && !isCIDR('10.0.0.0/08')",
    "int(duration('1s')) == 1000000000",
    "int(double(self - 1) / 0.0) == 0",
    "uint(double(self - 1) / 0.0) == 0u",
    "semver('1.0.0+a') == semver('1.0.0+b')",
    "isSemver('01.2.3+b', true) && !isSemver('1.2.3.4', true) && !isSemver('V1', true) && !isSemver('1.0-a', true)",
]
pair = fields(k=text, a=text, b=text)
# A schema, and what one manager after the other applies.
CASES = {
    "spared": ({**list_of(pair), **free}, [{"a": "1", "unknown": 1}]),
    "inner": ({**fields(a=pair), **free}, {"a": {"unknown": 1}}),
    "mac": ({**text, "format": "mac"}, "02:00:5e:10:00:00:00:01"),
    "isbn": ({**text, "format": "isbn"}, "978-0321751041"),
    "whole": ({"type": "object", **free, **atomic}, {"a": 1}, {"b": 1}),
    "sets": (map_of({**list_of(text), "x-kubernetes-list-type": "set"}), {"k": ["a"]}, {"k": ["b"]}),
    "values": (map_of({**pair, **atomic}), {"k": {"a": "1"}}, {"k": {"b": "1"}}),
    "entries": ({**list_of({**pair, **atomic, "required": ["k"]}), **keyed}, [{"k": "k", "a": "1"}], [{"k": "k"}]),
    **{f"rule{at}": (ruled(rule), 1) for at, rule in enumerate(RULES)},
}
define("definition", fields(**{name: case[0] for name, case in CASES.items()}))
time.sleep(3)  # Upstream takes a while to serve it.
ask("empty list", "GET", "/apis/d.io/v1/ds")
for name, (_, *values) in CASES.items():
    for manager, value in enumerate(values):
        body = {"apiVersion": "d.io/v1", "kind": "D", "metadata": {"name": name}, name: value}
        ask(name, "PATCH", f"/apis/d.io/v1/ds/{name}?fieldManager=m{manager}", body, APPLY)

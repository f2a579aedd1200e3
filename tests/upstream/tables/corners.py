"""Corners of schemas, embedded resources, owners and types."""

import time

MERGE, APPLY, DRY = "application/merge-patch+json", "application/apply-patch+yaml", "?dryRun=All"
CORE = "/api/v1/namespaces/default"
MAPS = f"{CORE}/configmaps"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
TEXT = {"type": "string"}
EMBEDDED = {"x-kubernetes-embedded-resource": True}


def named(name, **more):
    return {"metadata": {"name": name, **more}}


def of(**properties):
    return {"type": "object", "properties": properties}


def ruled(schema, rule, **more):
    return schema | {"x-kubernetes-validations": [{"rule": rule, **more}]}


def define(what, spec, query=DRY):
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": of(spec=spec)}}
    body = {"group": "suites.io", "scope": "Cluster", "names": {"plural": "oars", "kind": "Oar"}, "versions": [version]}
    ask(what, "POST", DEFINITIONS + query, named("oars.suites.io") | {"spec": body})


for name in "put", "patched":
    ask("owned", "POST", MAPS, named(name) | {"data": {"a": "1"}})
ask("no owners by PUT", "PUT", f"{MAPS}/put", named("put", managedFields=[]) | {"data": {"a": "1"}})
ask("no owners by a patch", "PATCH", f"{MAPS}/patched", named("patched", managedFields=[]), MERGE)

ask("owned", "POST", MAPS, named("twice"))
owner = {"apiVersion": "v1", "kind": "Pod", "name": "a", "uid": "1"}
ask("an owner twice in a patch", "PATCH", f"{MAPS}/twice", named("twice", ownerReferences=[owner] * 2), MERGE)
ask("a generation of the client's", "POST", MAPS + DRY, named("counted", generation=7))
ask("too large with owners", "POST", MAPS, named("large") | {"data": {f"{n:0200}": "" for n in range(4200)}})
empty = named("large") | {"apiVersion": "v1", "kind": "ConfigMap"}
ask("an empty apply to it", "PATCH", f"{MAPS}/large?fieldManager=m", empty, APPLY)
ask("g and v without as", "GET", f"{MAPS}/twice", headers={"Accept": "application/json;g=meta.k8s.io;v=v1"})
table = {"Accept": "application/json;as=Table;g=meta.k8s.io;v=v1"}
ask("includeObject in a watch", "GET", f"{MAPS}?watch=1&timeoutSeconds=1&includeObject=x", headers=table)

labels = {"type": "object", "additionalProperties": TEXT}
whole = of(apiVersion=TEXT, kind=TEXT, metadata=of(name=TEXT, generateName=TEXT, namespace=TEXT, labels=labels)) | EMBEDDED
define("a declared namespace", ruled(whole, "has(self.metadata.namespace)"))
define("declared labels", of(t=ruled(whole, "'a' in self.metadata.labels")))
for what, default in [("labels", {"labels": {"a": "b"}}), ("a stranger", {"x": 1})]:
    define(f"{what} in default metadata", of(metadata={"type": "object", "default": default}) | EMBEDDED)
define("a bad default kind", of(kind=TEXT | {"default": "?"}) | EMBEDDED)
define("a default for all labels", of(metadata=of(labels=labels | {"additionalProperties": TEXT | {"default": "a"}})) | EMBEDDED)
define("metadata as a resource", of(metadata=of(name=TEXT) | EMBEDDED) | EMBEDDED)
define("an escape in fieldPath", ruled(of(**{"a\tb": TEXT}), "true", fieldPath="['a\\tb']"))
define("a dot as fieldPath", ruled(labels, "true", fieldPath="."))

rules = {
    "sum": ruled({"type": "array", "maxItems": 9, "items": TEXT | {"format": "duration"}}, "self.sum() == duration('0s')"),
    "beyond": ruled(TEXT, "self.lastIndexOf('a', 9) == -1"),
    "before": ruled(TEXT, "self.lastIndexOf('a', -1) < 9"),
    "zero": ruled(TEXT | {"format": "date-time"}, "!optional.ofNonZeroValue(self).hasValue()"),
}
define("oars", of(closed={"type": "object", "additionalProperties": False}, **rules), "")
time.sleep(3)
OARS, OAR = "/apis/suites.io/v1/oars" + DRY, {"apiVersion": "suites.io/v1", "kind": "Oar"}
for field, value in {"closed": {"a": 1}, "sum": [], "beyond": "oar", "before": "oar", "zero": "0001-01-01T00:00:00Z"}.items():
    ask(field, "POST", OARS, OAR | named("a") | {"spec": {field: value}})
for what, body in [("no type", named("a")), ("no kind", named("a") | {"apiVersion": "suites.io/v1"}), ("null", "null"), ("empty", {})]:
    ask(what, "POST", OARS, body)

size = {"storage": "1Gi"}
claim = {"metadata": {"uid": "1", "generation": 1}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": size}}}
for what, spec in {
    "a claim's template with a uid": {"volumes": [{"name": "v", "ephemeral": {"volumeClaimTemplate": claim}}]},
    "an empty domain": {"securityContext": {"windowsOptions": {"runAsUserName": "\\me"}}},
}.items():
    template = {"spec": {"containers": [{"name": "c", "image": "i"}], **spec}}
    ask(what, "POST", f"{CORE}/podtemplates{DRY}", named("t") | {"template": template})
ask("all classes of priority", "DELETE", "/apis/scheduling.k8s.io/v1/priorityclasses" + DRY)
ask("another kind", "POST", OARS, OAR | named("a") | {"kind": "Sail"})
ask("another version", "POST", OARS, OAR | named("a") | {"apiVersion": "suites.io/v2"})

"""What the definitions and manifests of real operators have shown."""

import time

CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
APPLY, MERGE = "application/apply-patch+yaml", "application/merge-patch+json"
TABLE = {"Accept": "application/json;as=Table;v=v1;g=meta.k8s.io"}
TEXT, FREE = {"type": "string"}, {"type": "object", "x-kubernetes-preserve-unknown-fields": True}


def fields(**properties):
    return {"type": "object", "properties": properties}


def define(name, schema, version={}, **spec):
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}, **version}
    spec |= {"group": "real.test", "scope": "Cluster", "names": {"plural": f"{name}s", "kind": name.title()}}
    ask(f"define {name}", "POST", CRDS, {"metadata": {"name": f"{name}s.real.test"}, "spec": {**spec, "versions": [version]}})
    time.sleep(2)


def apply(what, kind, name, manager="a", below="", **body):
    body |= {"apiVersion": "real.test/v1", "kind": kind.title(), "metadata": {"name": name}}
    ask(what, "PATCH", f"/apis/real.test/v1/{kind}s/{name}{below}?fieldManager={manager}", body, APPLY)


def merge(what, path, **body):
    ask(what, "PATCH", f"/apis/real.test/v1/{path}?dryRun=All", body, MERGE)


FROZEN = {"x-kubernetes-validations": [{"rule": "self == oldSelf"}]}
define("seal", fields(spec=fields(a=TEXT)) | FROZEN)
apply("a sealed object", "seal", "a", spec={"a": "1"})
merge("a label on a sealed object", "seals/a", metadata={"labels": {"a": "b"}})
inner = FREE | {"x-kubernetes-embedded-resource": True} | FROZEN
define("lock", fields(free=FREE | FROZEN, inner=inner))
apply("locked parts", "lock", "a", free={"a": 1}, inner={"apiVersion": "v1", "kind": "X", "metadata": {"name": "a", "namespace": "a"}})
merge("an undescribed field of a locked part", "locks/a", free={"a": 2})
merge("the namespace of a locked embedded resource", "locks/a", inner={"metadata": {"namespace": "b"}})

hook = {"conversionReviewVersions": ["v1"], "clientConfig": {"url": "https://127.0.0.1:1/", "caBundle": "Cg=="}}
define("hook", FREE, conversion={"strategy": "Webhook", "webhook": hook})
ask("a placeholder for a CA is not established", "GET", f"{CRDS}/hooks.real.test")
define("late", FREE)
ask("nor taken once established", "PATCH", f"{CRDS}/lates.real.test", {"spec": {"conversion": {"strategy": "Webhook", "webhook": hook}}}, MERGE)

keyed = {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"], "items": fields(k=TEXT) | {"required": ["k"]}}
spec = fields(free=FREE, on={"type": "boolean", "nullable": True}, keyed=keyed, sub=fields(a=TEXT), text=TEXT)
paths = ['.spec.keyed[?(.k=="a")].k', ".spec.keyed[?(@.k==@.k)].k", ".spec.text "]
columns = [{"name": f"c{at}", "type": "string", "jsonPath": path} for at, path in enumerate(paths)]
define("part", fields(spec=spec, status=FREE), {"subresources": {"status": {}}, "additionalPrinterColumns": columns})
apply("zeros", "part", "zero", spec={"on": False, "free": {"n": 0}})
apply("null over another's false", "part", "zero", "b", spec={"on": None})
apply("an empty text over another's 0", "part", "zero", "c", spec={"free": {"n": ""}})
apply("a part", "part", "a", spec={"keyed": [{"k": "a"}], "text": "t"})
merge("nulls in the items of a merge patch", "parts/a", spec={"free": {"list": [{"a": None, "b": 1}]}})
merge("a key with <", "parts/a", spec={"keyed": [{"k": "a<b"}]})
ask("columns", "GET", "/apis/real.test/v1/parts/a?includeObject=None", headers=TABLE)
apply("a list", "part", "list", spec={"keyed": [{"k": "a"}], "text": "t"})
apply("the list emptied", "part", "list", spec={"keyed": [], "text": "t"})
apply("a map", "part", "map", spec={"sub": {"a": "1"}})
apply("the map emptied", "part", "map", spec={"sub": {}})
define("twice", fields(spec=TEXT | {"pattern": "(?P<n>a)|(?P<n>b)"}))

labels = {"app": "a", "app.x/y": "b"}
pods = {"metadata": {"labels": labels}, "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}
job = {"metadata": {"name": "twin", "labels": labels}, "spec": {"template": pods}}
ask("a job labelled as its pods", "POST", "/apis/batch/v1/namespaces/default/jobs?dryRun=All", job)
service = {"metadata": {"name": "order"}, "spec": {"clusterIP": "None", "selector": labels}}
ask("a service", "POST", "/api/v1/namespaces/default/services", service)
ask("the order of its selector", "GET", "/api/v1/namespaces/default/services/order?includeObject=None", headers=TABLE)
role = {"metadata": {"name": "bare"}, "rules": []}
ask("who owns empty rules", "POST", "/apis/rbac.authorization.k8s.io/v1/clusterroles?dryRun=All", role)

define("row", fields(spec=fields(rows={"type": "array", "items": fields(a=TEXT, b=TEXT | {"nullable": True, "default": "d"})})))
apply("rows", "row", "a", spec={"rows": [{"a": "1"}]})
patch = {"spec": {"rows": [{"a": "2", "gone": None}]}}
ask("an unknown null in an item", "PATCH", "/apis/real.test/v1/rows/a?dryRun=All&fieldValidation=Strict", patch, MERGE)
merge("a null in an item gets the default", "rows/a", spec={"rows": [{"b": None}]})
POLICIES = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies"
ask("a policy", "POST", POLICIES, {"metadata": {"name": "nulls"}, "spec": {"podSelector": {}}})
patch = {"spec": {"ingress": [{"from": [{"podSelector": {"matchLabels": {"a": "1", "b": None}}}]}]}}
ask("a null label in an item", "PATCH", f"{POLICIES}/nulls", patch, MERGE)

"""Rare branches of creating, deleting and the built-in plugins of admission."""

import time

NAMESPACE = "/api/v1/namespaces/machinery"
MERGE = "application/merge-patch+json"


def named(name, **metadata):
    return {"metadata": {"name": name, **metadata}}


def pod(name, resources=None, **spec):
    containers = [{"name": "c", "image": "i", "resources": resources or {}}]
    return named(name) | {"spec": {"nodeName": "n", "containers": containers, **spec}}


ask("a namespace", "POST", "/api/v1/namespaces", named("machinery"))
ask("an account", "POST", f"{NAMESPACE}/serviceaccounts", named("default"))
ask("held", "POST", f"{NAMESPACE}/configmaps", named("held", finalizers=["orphan", "a.io/b"]))
table = {"Accept": "application/json;as=Table;v=v1;g=meta.k8s.io"}
ask("a row alone", "GET", f"{NAMESPACE}/configmaps/held?includeObject=None", headers=table)
ask("finalizers keep their order", "DELETE", f"{NAMESPACE}/configmaps/held?propagationPolicy=Orphan")
for query in ["", "?dryRun=All"]:
    ask("the name of what is going", "POST", f"{NAMESPACE}/configmaps{query}", named("held"))
ask("an invalid event", "POST", "/apis/events.k8s.io/v1/namespaces/machinery/events", named("e"))

ask("a pod", "POST", f"{NAMESPACE}/pods", pod("late"))
ask("one stream of its log", "GET", f"{NAMESPACE}/pods/late/log?stream=Stdout")
ask("its deletion", "DELETE", f"{NAMESPACE}/pods/late")
runtime = named("machinery") | {"handler": "h", "overhead": {"podFixed": {"memory": "1Ki"}}}
ask("a runtime", "POST", "/apis/node.k8s.io/v1/runtimeclasses", runtime)
hard = {"gpu.deviceclass.resource.k8s.io/devices": "2"}
ask("a quota", "POST", f"{NAMESPACE}/resourcequotas", named("q") | {"spec": {"hard": hard}})
counted = {"status": {"hard": hard, "used": dict.fromkeys(hard, "0")}}
ask("its status", "PATCH", f"{NAMESPACE}/resourcequotas/q/status", counted, MERGE)
time.sleep(3)  # For the grace period below to be over, and for upstream's plugins to hear of the rest.

ask("a grace period that is over", "DELETE", f"{NAMESPACE}/pods/late?gracePeriodSeconds=2")
overhead = pod("p", runtimeClassName="machinery", overhead={"memory": "1024"})
ask("an overhead in other units", "POST", f"{NAMESPACE}/pods?dryRun=All", overhead)
gpu = {"deviceClassName": "gpu"}
for what, request in {
    "too many devices": {"exactly": gpu | {"count": 3}},
    "all devices": {"exactly": gpu | {"allocationMode": "All"}},
    "alternatives": {"firstAvailable": [gpu | {"name": "a", "count": 3}, gpu | {"name": "b", "count": 4}]},
}.items():
    claim = named("c") | {"spec": {"devices": {"requests": [request | {"name": "r"}]}}}
    ask(what, "POST", "/apis/resource.k8s.io/v1/namespaces/machinery/resourceclaims", claim)
limits = [{"type": "Container", "maxLimitRequestRatio": {"cpu": "3"}}]
ask("a ratio", "POST", f"{NAMESPACE}/limitranges", named("l") | {"spec": {"limits": limits}})
time.sleep(1)
thrice = {"requests": {"cpu": "350m"}, "limits": {"cpu": "1050m"}}
ask("just that ratio", "POST", f"{NAMESPACE}/pods?dryRun=All", pod("p", thrice))

ask("in the foreground", "DELETE", NAMESPACE, {"propagationPolicy": "Foreground"})
ask("no eviction from there", "POST", f"{NAMESPACE}/pods/late/eviction", named("late"))
ask("no binding there", "POST", f"{NAMESPACE}/pods/late/binding", named("late") | {"target": {"name": "n"}})
ask("an empty policy", "DELETE", f"{NAMESPACE}/pods/late", {"propagationPolicy": ""})
ask("emptied", "PUT", f"{NAMESPACE}/finalize", named("machinery", finalizers=["foregroundDeletion"]))
ask("in the background after all", "DELETE", NAMESPACE, {"propagationPolicy": "Background"})
ask("gone", "GET", NAMESPACE)

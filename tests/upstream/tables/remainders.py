"""Rules that only a status, an old annotation or a review can break."""

import json
import time

CORE = "/api/v1/namespaces/default"
MERGE = "application/merge-patch+json"
ENDED, RUNS = {"terminated": {"exitCode": 0}}, {"terminated": None, "running": {}}
FAILED = {"terminated": {"exitCode": 1}}

ask("account", "POST", f"{CORE}/serviceaccounts", {"metadata": {"name": "default"}})
container = {"name": "c", "image": "i"}
rule = {"action": "Restart", "exitCodes": {"operator": "In", "values": [1]}}
owns = [{}, {"restartPolicy": "Always"}, {"restartPolicy": "Never"}, {"restartPolicy": "OnFailure"}]
owns.append({"restartPolicy": "Never", "restartPolicyRules": [rule]})
for policy in ["Always", "OnFailure", "Never"]:
    for n, own in enumerate(owns[:2]):
        for how, state in [("ended", ENDED), ("failed", FAILED)]:
            name = f"{policy.lower()}-{n}-{how}"
            spec = {"restartPolicy": policy, "containers": [container], "initContainers": [container | own | {"name": "i"}]}
            ask(name, "POST", f"{CORE}/pods", {"metadata": {"name": name}, "spec": spec})
            added = {"spec": {"ephemeralContainers": [container | {"name": "e"}]}}
            ask(name, "PATCH", f"{CORE}/pods/{name}/ephemeralcontainers", added, MERGE)
            for field, of in [("container", "c"), ("initContainer", "i"), ("ephemeralContainer", "e")]:
                for now in [state, {"running": {}}]:
                    status = {f"{field}Statuses": [{"name": of, "image": "i", "state": now}]}
                    ask(f"{name} {field}", "PATCH", f"{CORE}/pods/{name}/status", {"status": status}, MERGE)

controller = {"kind": "ReplicaSet", "name": "a", "uid": "1", "apiVersion": "apps/v1", "controller": True}
for n, avoided in enumerate(
    [
        "{",
        "",
        "[]",
        {"preferAvoidPods": [{}]},
        {"preferAvoidPods": [{"podSignature": {"podController": controller}}]},
        {"preferAvoidPods": [{"podSignature": {"podController": controller | {"controller": False}}}]},
    ]
):
    text = avoided if isinstance(avoided, str) else json.dumps(avoided)
    metadata = {"name": f"avoids-{n}", "annotations": {"scheduler.alpha.kubernetes.io/preferAvoidPods": text}}
    ask("avoided pods", "POST", "/api/v1/nodes", {"metadata": metadata})

labels = {"a": "b"}
template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
for n, to in enumerate(["x", "-1", "2", ""]):
    metadata = {"name": f"back-{n}", "annotations": {"deprecated.deployment.rollback.to": to}}
    body = {"metadata": metadata, "spec": {"selector": {"matchLabels": labels}, "template": template}}
    ask("rollback", "POST", "/apis/apps/v1/namespaces/default/deployments", body)

JOBS = "/apis/batch/v1/namespaces/default/jobs"
for completions in [0, 1]:
    name = f"suspended-{completions}"
    spec = {"suspend": True, "completions": completions, "manualSelector": True, "selector": {"matchLabels": labels}}
    spec["template"] = template | {"spec": template["spec"] | {"restartPolicy": "Never"}}
    ask(name, "POST", JOBS, {"metadata": {"name": name}, "spec": spec})
    conditions = [{"type": kind, "status": "True"} for kind in ["FailureTarget", "Failed"]]
    ask(name, "PATCH", f"{JOBS}/{name}/status", {"status": {"conditions": conditions}}, MERGE)

ask("map", "POST", f"{CORE}/configmaps", {"metadata": {"name": "m"}})
for patch in [{"kind": "Secret"}, {"kind": "Nothing"}, {"kind": None}, {"apiVersion": "apps/v1"}, {"apiVersion": "a/b/c"}]:
    for media_type in [MERGE, "application/strategic-merge-patch+json"]:
        ask(f"type {patch}", "PATCH", f"{CORE}/configmaps/m", patch, media_type)
service = {"metadata": {"name": "none"}, "spec": {"ports": [{"port": 80}]}}
ask("missing", "PUT", f"{CORE}/services/none/status", service)
ask("missing", "GET", f"{CORE}/services/none")

EVENTS = "/apis/events.k8s.io/v1/namespaces/default/events"
event = {"metadata": {"name": "e"}, "eventTime": "2026-01-01T00:00:00.000000Z", "type": "Normal", "reason": "r"}
event |= {"action": "a", "reportingController": "a/b", "reportingInstance": "i", "regarding": {"namespace": "default"}}
ask("event", "GET", f"{EVENTS}/e")
ask("event", "DELETE", f"{EVENTS}/e")
ask("event", "POST", EVENTS, event)
ask("event again", "POST", EVENTS, event)
ask("event", "PUT", f"{EVENTS}/e", event | {"metadata": {"name": "e", "resourceVersion": "1"}})

ACCESS = "/apis/authorization.k8s.io/v1"
both = {"resourceAttributes": {"verb": "get"}, "nonResourceAttributes": {"verb": "get", "path": "/"}}
other = {"nonResourceAttributes": both["nonResourceAttributes"]}
for path in ["subjectaccessreviews", "selfsubjectaccessreviews", "namespaces/default/localsubjectaccessreviews"]:
    user = {} if "self" in path else {"user": "u"}
    for spec in [{}, both | user, other | user]:
        ask("review", "POST", f"{ACCESS}/{path}", {"spec": spec})
    for metadata in [{"name": "n"}, {"labels": labels}]:
        ask("review", "POST", f"{ACCESS}/{path}", {"metadata": metadata, "spec": other | user})
for token in ["x", "a.b.c"]:
    ask("token", "POST", "/apis/authentication.k8s.io/v1/tokenreviews", {"spec": {"token": token}})
for request in ["", "eA==", "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KZUE9PQotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K"]:
    spec = {"request": request, "signerName": "a.io/b", "usages": ["any"]}
    body = {"metadata": {"name": "r"}, "spec": spec}
    ask("request", "POST", "/apis/certificates.k8s.io/v1/certificatesigningrequests", body)

DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
for plural, names in [
    ("as", {"kind": "A", "shortNames": ["x", "y"]}),
    ("bs", {"kind": "A", "categories": ["all"]}),
    ("cs", {"kind": "C", "shortNames": ["x", "y", "z"]}),
    ("x", {"kind": "D"}),
]:
    spec = {"group": "a.io", "scope": "Cluster", "versions": [version], "names": names | {"plural": plural}}
    ask("names", "POST", DEFINITIONS, {"metadata": {"name": f"{plural}.a.io"}, "spec": spec})
    time.sleep(1)
    ask("names", "GET", f"{DEFINITIONS}/{plural}.a.io")
ask("first range", "GET", "/apis/networking.k8s.io/v1/servicecidrs/kubernetes")
ask("identity", "GET", "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases")
ask("waiting", "GET", "/debug/api_priority_and_fairness/dump_requests")

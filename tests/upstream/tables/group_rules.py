"""Rules of the groups beside the core that need several fields, an update, a status or a size, and unusual rows."""

MERGE, TABLE = "application/merge-patch+json", {"Accept": "application/json;as=Table;v=v1;g=meta.k8s.io"}
ask("namespace", "POST", "/api/v1/namespaces", {"metadata": {"name": "rules"}})


def tried(what, path, metadata=None, **fields):
    ask(what, "POST", path + "?dryRun=All", {"metadata": {"name": "a", **(metadata or {})}, **fields})


def made(path, name, metadata=None, **fields):
    ask(name, "POST", path, {"metadata": {"name": name, **(metadata or {})}, **fields})
    return f"{path}/{name}"


def changed(what, path, **fields):
    ask(what, "PATCH", path + "?dryRun=All", fields, MERGE)


def status(what, path, keep=False, **fields):
    ask(what, "PATCH", path + "/status" + ("" if keep else "?dryRun=All"), {"status": fields}, MERGE)


def row(path):
    ask("row", "GET", path, None, "application/json", TABLE)


def inside(group, plural):
    return f"/apis/{group}/namespaces/rules/{plural}"


def holding(*types):
    return [{"type": kind, "status": "True"} for kind in types]


# batch
JOBS, CRON, T0, T1 = inside("batch/v1", "jobs"), inside("batch/v1", "cronjobs"), "2020-01-01T00:00:00Z", "2020-01-02T00:00:00Z"
POD = {"containers": [{"name": "c", "image": "a:1"}]}
ONCE = {"template": {"spec": {**POD, "restartPolicy": "Never"}}}
INDEXED = {**ONCE, "completionMode": "Indexed", "completions": 5, "parallelism": 5}
HUGE = {**INDEXED, "completions": 100001, "backoffLimitPerIndex": 1}
for more in [{}, {"maxFailedIndexes": 10001, "parallelism": 10001}, {"maxFailedIndexes": 100001}]:
    tried(f"huge {more}", JOBS, spec={**HUGE, **more})
tried("patterns", JOBS, spec={**ONCE, "podFailurePolicy": {"rules": [{"action": "Ignore", "onPodConditions": holding("A") * 21}]}})
tried("long indexes", JOBS, spec={**INDEXED, "successPolicy": {"rules": [{"succeededIndexes": "0" * 65537}]}})
plain, each = made(JOBS, "plain", spec=ONCE), made(JOBS, "each", spec={**INDEXED, "backoffLimitPerIndex": 1})
rests = made(JOBS, "rests", spec={**ONCE, "suspend": True})
MET = "SuccessCriteriaMet"
status("overlap", each, completedIndexes="0,2-3", failedIndexes="1,3-4")
status("met and failed", plain, startTime=T0, conditions=holding(MET, "Failed"))
changed("no completions", each, spec={"completions": None})
changed("pod affinity", rests, spec={"template": {"spec": {"affinity": {"podAffinity": {}}}}})
for schedule in ["@every 1µs", "@every -1h", "@every 0", "1,,2 * * * *"]:
    tried(schedule, CRON, spec={"schedule": schedule, "jobTemplate": {"spec": ONCE}})

# apps
RUNS = {"selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": POD}}
SETS, DAEMONS = inside("apps/v1", "statefulsets"), inside("apps/v1", "daemonsets")
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
claims = made(SETS, "claims", spec={**RUNS, "volumeClaimTemplates": [{"metadata": {"name": "v"}, "spec": CLAIM}]})
changed("same size", claims, spec={"volumeClaimTemplates": [{"metadata": {"name": "v"}, "spec": {**CLAIM, "resources": {"requests": {"storage": "1073741824"}}}}]})
tried("generation", DAEMONS, {"annotations": {"deprecated.daemonset.template.generation": "-3"}}, spec=RUNS)
tried("list", inside("apps/v1", "controllerrevisions"), data=[1], revision=1)

# autoscaling, policy
SCALERS, TARGET = inside("autoscaling/v2", "horizontalpodautoscalers"), {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}
tried("version", SCALERS, spec={"maxReplicas": 1, "scaleTargetRef": {**TARGET, "apiVersion": "a/b/c"}})
both = {"type": "Pods", "pods": {"metric": {"name": "m"}, "target": {"type": "AverageValue", "averageValue": "1", "averageUtilization": 5}}}
row(made(SCALERS, "both", spec={"maxReplicas": 1, "scaleTargetRef": TARGET, "metrics": [both]}))
tried("object", SCALERS, spec={"maxReplicas": 1, "scaleTargetRef": TARGET, "metrics": [{"type": "Object", "object": {"describedObject": {**TARGET, "apiVersion": "a/b/c"}, **both["pods"]}}]})

# networking, discovery
INGRESSES, BACKEND = inside("networking.k8s.io/v1", "ingresses"), {"service": {"name": "a", "port": {"number": 80}}}
for hosts in ["a b c -", "a - b c d -"]:
    row(made(INGRESSES, "h" + hosts.replace(" ", "") + "h", spec={"rules": [{"host": host.strip("-")} for host in hosts.split()]}))
for host in ["::1", "010.0.0.1"]:
    tried(host, INGRESSES, spec={"rules": [{"host": host}]})
SLICES = inside("discovery.k8s.io/v1", "endpointslices")
hints = {"forZones": [{"name": f"z{n}"} for n in range(9)], "forNodes": [{"name": f"n{n}"} for n in range(9)]}
tried("hints", SLICES, addressType="IPv4", endpoints=[{"addresses": ["10.0.0.1"], "hints": hints}])
tried("names", SLICES, addressType="FQDN", endpoints=[{"addresses": ["a", "a.b.", "a" * 64 + ".b", "A.b", ""]}])
tried("dot", SLICES, addressType="FQDN", endpoints=[{"addresses": ["a.b."]}])
zero = made(SLICES, "zero", addressType="IPv4", ports=[{"port": 0}])
row(zero)

# events
EVENTS = inside("events.k8s.io/v1", "events")
EVENT = {"eventTime": "2020-01-01T00:00:00.000000Z", "type": "Normal", "action": "a", "reason": "r", "reportingController": "c", "reportingInstance": "i", "regarding": {"namespace": "rules"}}
tried("elsewhere", EVENTS, **{**EVENT, "regarding": {"namespace": "other"}})
tried("core elsewhere", "/api/v1/namespaces/rules/events", eventTime=EVENT["eventTime"], action="a", reason="r", reportingComponent="c", reportingInstance="i", involvedObject={"namespace": "other"})
tried("old in system", "/api/v1/namespaces/kube-system/events", involvedObject={"kind": "Node"})

# storage, scheduling, node
STORAGE = "/apis/storage.k8s.io/v1/"
tried("many", STORAGE + "storageclasses", provisioner="a", parameters={f"k{n}": "" for n in range(513)})
tried("large", STORAGE + "storageclasses", provisioner="a", parameters={"k": "a" * 262144})
DRIVER = {"name": "a", "nodeID": "n", "topologyKeys": ["a"], "allocatable": {"count": 1}}
tried("long id", STORAGE + "csinodes", spec={"drivers": [{**DRIVER, "nodeID": "n" * 257}]})
node = made(STORAGE + "csinodes", "n", spec={"drivers": [DRIVER]})
changed("id", node, spec={"drivers": [{**DRIVER, "nodeID": "m"}]})
for inline in [{}, {"accessModes": ["ReadWriteOnce"], "csi": {"driver": "a", "volumeHandle": "h"}}, {"accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/a"}, "capacity": {"storage": "1"}, "claimRef": {}, "storageClassName": "a", "persistentVolumeReclaimPolicy": "Delete", "nodeAffinity": {}, "volumeMode": "Block"}]:
    tried("inline", STORAGE + "volumeattachments", spec={"attacher": "a", "nodeName": "n", "source": {"inlineVolumeSpec": inline}})
tried("overhead", "/apis/node.k8s.io/v1/runtimeclasses", handler="a", overhead={"podFixed": {"hugepages-2Mi": "2Mi"}})

# flowcontrol
FLOW = "/apis/flowcontrol.apiserver.k8s.io/v1/"
changed("exempt", FLOW + "prioritylevelconfigurations/exempt", spec={"exempt": {"nominalConcurrencyShares": -1, "lendablePercent": 101}})
tried("exempt", FLOW + "prioritylevelconfigurations", spec={"type": "Exempt"})
tried("entropy", FLOW + "prioritylevelconfigurations", spec={"type": "Limited", "limited": {"limitResponse": {"type": "Queue", "queuing": {"queues": 33, "handSize": 12}}}})
urls = [{"verbs": ["get"], "nonResourceURLs": ["/a*", "/a b", "/a/**", "/a/*", "/"]}]
tried("urls", FLOW + "flowschemas", spec={"priorityLevelConfiguration": {"name": "a"}, "rules": [{"subjects": [{"kind": "User", "user": {"name": "a"}}], "nonResourceRules": urls}]})

# apiextensions, apiregistration, admission
CRDS, NAMED = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {"name": "as.rules.k8s.io", "annotations": {"api-approved.kubernetes.io": "unapproved"}}
CRD = {"group": "rules.k8s.io", "scope": "Cluster", "names": {"plural": "as", "kind": "A"}, "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}]}
for config in [{"url": "http://a"}, {"url": "https://u@a/?q#f"}, {"url": "https://"}, {"url": "https://a:b/"}, {"service": {"port": 0, "path": "a"}}, {"service": {"name": "a", "namespace": "a", "path": "/a//B"}}]:
    tried(f"conversion {config}", CRDS, NAMED, spec={**CRD, "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": config, "conversionReviewVersions": ["v1"]}}})
tried("no webhook", CRDS, NAMED, spec={**CRD, "conversion": {"strategy": "Webhook"}})
tried("versions only", CRDS, NAMED, spec={**CRD, "conversion": {"strategy": "None", "webhook": {"conversionReviewVersions": ["v1"]}}})
crd = made(CRDS, NAMED["name"], NAMED, spec=CRD)
changed("approval lost", crd, metadata={"annotations": None})
status("none stored", crd, storedVersions=[])
selectable = {"schema": {"openAPIV3Schema": {"type": "object", "properties": {"metadataX": {"type": "string"}, "m": {"type": "object", "additionalProperties": {"type": "string"}}}}}, "selectableFields": [{"jsonPath": ".metadataX"}, {"jsonPath": ".m.k"}]}
tried("selectable", CRDS, {"name": "bs.a.b"}, spec={**CRD, "group": "a.b", "names": {"plural": "bs", "kind": "B"}, "versions": [{**CRD["versions"][0], **selectable}]})
tried("value", "/apis/scheduling.k8s.io/v1/priorityclasses", {"name": "system-node-critical"}, value=1)

# rows of the core group
quota = made("/api/v1/namespaces/rules/resourcequotas", "q", spec={})
status("quota", quota, True, hard={"limitsx.a/b": "1", "limits.cpu": "1"})
row(quota)

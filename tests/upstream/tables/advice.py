"""What goes through with a warning, and what goes through although it looks as if it should not."""

CORE, MERGE = "/api/v1/namespaces/told", "application/merge-patch+json"
ZONE, CLASS = "failure-domain.beta.kubernetes.io/zone", "volume.beta.kubernetes.io/storage-class"
ask("namespace", "POST", "/api/v1/namespaces", {"metadata": {"name": "told"}})
ask("account", "POST", CORE + "/serviceaccounts", {"metadata": {"name": "default"}})


def tried(what, path, metadata=None, **fields):
    ask(what, "POST", path + "?dryRun=All", {"metadata": {"name": "a", **(metadata or {})}, **fields})


def pods(what, annotations=None, container=None, **spec):
    """As a pod, and as a template."""
    spec = {"containers": [{"name": "c", "image": "a:1", **(container or {})}], **spec}
    tried(what, CORE + "/pods", {"annotations": annotations}, spec=spec)
    tried(what, CORE + "/podtemplates", template={"metadata": {"annotations": annotations}, "spec": spec})


def volume(what, **source):
    pods(what, volumes=[{"name": "v", **source}])


def keys(*paths):
    return [{"key": "k", "path": path} for path in paths]


def fields(*paths):
    return [{"path": path, "fieldRef": {"fieldPath": "metadata.name"}} for path in paths]


old = {"matchExpressions": [{"key": ZONE, "operator": "Exists"}, {"key": "node-role.kubernetes.io/master", "operator": "Exists"}]}
REQUIRED, PREFERRED = "requiredDuringSchedulingIgnoredDuringExecution", "preferredDuringSchedulingIgnoredDuringExecution"
nodes = {REQUIRED: {"nodeSelectorTerms": [old]}, PREFERRED: [{"weight": 1, "preference": old}]}
pods("old labels", affinity={"nodeAffinity": nodes}, nodeSelector={ZONE: "a", "node-role.kubernetes.io/master": ""})
term = {"topologyKey": ZONE}
terms = {REQUIRED: [term], PREFERRED: [{"weight": 1, "podAffinityTerm": term}]}
pods("no selectors", affinity={"podAffinity": terms, "podAntiAffinity": terms})
pods("spread", topologySpreadConstraints=[{"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", **term}])
for paths in [("a", "a/b"), ("a/b", "a"), ("a", "a"), ("a", "ab"), ("a/", "a/b", "a/b/c"), ("a", "a", "a")]:
    volume(f"config map {paths}", configMap={"name": "m", "items": keys(*paths)})
    volume(f"secret {paths}", secret={"secretName": "s", "items": keys(*paths)})
    volume(f"downward {paths}", downwardAPI={"items": fields(*paths)})
sources = [
    {"configMap": {"name": "m", "items": keys("a", "a/m")}},
    {"secret": {"name": "s", "items": keys("a/s")}},
    {"downwardAPI": {"items": fields("a/s/d")}},
    {"serviceAccountToken": {"path": "a"}},
    {},
    {},
]
volume("projected", projected={"sources": sources})
volume("token twice", projected={"sources": [sources[3], sources[3]]})
volume("photon", photonPersistentDisk={"pdID": "a"})
for size in ["1500m", "1000m", "1.5", "1.1Ki", "100u"]:
    pods(f"bytes {size}", container={"resources": {"limits": {"memory": size, "ephemeral-storage": size}}})
for requests in [{"cpu": "0"}, {"cpu": "0", "memory": "0"}]:
    pods(f"requests {requests}", container={"resources": {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": requests}})
for image in [" ", "a:1\n", "ko://a/b", "f" * 64, "a//b", "A.b:5000/c", "a/B", "a_b/c", "a..b", "a__b", "a---b", "-a"]:
    pods(f"image {image!r}", container={"image": image})
pods("prefix", container={"envFrom": [{"secretRef": {"name": "a-"}}, {"configMapRef": {"name": "a-"}}]})
pods("host", container={"env": [{"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "spec.host"}}}]})
source = {"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}
for values in [[{"value": "a"}, {"value": "$(A)b"}], [source, {"value": "$(A)b"}], [{"value": "$(A)"}] * 2, [{}, source]]:
    pods(f"env {values}", container={"env": [{"name": "A", **value} for value in values]})
for ports in [
    [{}, {}, {}],
    [{"hostPort": 1}, {"hostPort": 2}],
    [{"hostPort": 1}, {}],
    [{"hostPort": 1, "hostIP": "1.2.3.4"}, {"hostPort": 1}],
    [{"hostPort": 1, "hostIP": "1.2.3.4"}, {"hostPort": 1, "hostIP": "1.2.3.5"}],
]:
    pods(f"ports {ports}", container={"ports": [{"containerPort": 80, **port} for port in ports]})
profiles = {
    "seccomp.security.alpha.kubernetes.io/pod": "runtime/default",
    "container.seccomp.security.alpha.kubernetes.io/c": "runtime/default",
    "container.apparmor.security.beta.kubernetes.io/c": "runtime/default",
}
default = {"seccompProfile": {"type": "RuntimeDefault"}, "appArmorProfile": {"type": "RuntimeDefault"}}
pods("annotations", profiles)
pods("annotations and fields", profiles, {"securityContext": default}, securityContext=default)
pods("annotations and the pod's fields", profiles, securityContext=default)
pods("of no container", {"container.seccomp.security.alpha.kubernetes.io/x": "runtime/default"})
pods("pull secrets", imagePullSecrets=[{}, {}, {"name": "a"}, {"name": "a"}])

CLAIMS = CORE + "/persistentvolumeclaims"
TABLE = {"Accept": "application/json;as=Table;v=v1;g=meta.k8s.io"}
claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}}
tried("claim", CLAIMS, spec={**claim, "resources": {"requests": {"storage": "1.5"}, "limits": {"storage": "2.5"}}})
for name, annotated, named in [("old", "a", None), ("none", None, None), ("new", None, "a"), ("both", "a", "b")]:
    metadata = {"name": name, "annotations": annotated and {CLASS: annotated}}
    ask(f"claim {name}", "POST", CLAIMS, {"metadata": metadata, "spec": {**claim, "storageClassName": named}})
    for annotation in [{}, {CLASS: "a"}, {CLASS: "z"}, {CLASS: None}]:
        for spec in [{}, {"storageClassName": "a"}, {"storageClassName": "z"}]:
            patch = {"metadata": {"annotations": annotation}, "spec": spec}
            ask(f"claim {name} {patch}", "PATCH", f"{CLAIMS}/{name}?dryRun=All", patch, MERGE)
ask("claims", "GET", CLAIMS + "?includeObject=None", headers=TABLE)
disk = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1.5"}, "persistentVolumeReclaimPolicy": "Recycle"}
disk |= {"nodeAffinity": {"required": {"nodeSelectorTerms": [old]}}}
annotations = {"annotations": {CLASS: "a", "volume.beta.kubernetes.io/mount-options": "a"}}
for source in [
    {"hostPath": {"path": "/a"}},
    {"cephfs": {"monitors": ["a"]}},
    {"rbd": {"monitors": ["a"], "image": "a"}},
    {"glusterfs": {"endpoints": "a", "path": "a"}},
    {"photonPersistentDisk": {"pdID": "a"}},
    {"storageos": {"volumeName": "a"}},
    {"scaleIO": {"gateway": "a", "system": "a", "volumeName": "a", "secretRef": {"name": "a"}}},
]:
    tried(f"volume {source}", "/api/v1/persistentvolumes", annotations, spec={**disk, **source})

STORAGE = "/apis/storage.k8s.io/v1"
topology = [{"matchLabelExpressions": [{"key": ZONE, "values": ["a"]}]}]
tried("class", STORAGE + "/storageclasses", provisioner="a", allowedTopologies=topology)
where = {**old, "matchLabels": {ZONE: "a"}}
tried("capacity", STORAGE + "/namespaces/told/csistoragecapacities", storageClassName="a", nodeTopology=where)
tried("runtime", "/apis/node.k8s.io/v1/runtimeclasses", handler="a", scheduling={"nodeSelector": {ZONE: "a"}})
tried("node", "/api/v1/nodes", spec={"externalID": "a", "podCIDRs": ["FD00::/64"]})
tried("tls", CORE + "/secrets", type="kubernetes.io/tls", stringData={"tls.crt": "a", "tls.key": "b"})
tried("account", CORE + "/serviceaccounts", {"annotations": {"kubernetes.io/enforce-mountable-secrets": "true"}})
tried("quota", CORE + "/resourcequotas", spec={"hard": {"requests.cpu": "2", "cpu": "3", "limits.cpu": "1"}})
tried("endpoints", CORE + "/endpoints", subsets=[{"addresses": [{"ip": "FD00::1"}]}])
slices = "/apis/discovery.k8s.io/v1/namespaces/told/endpointslices"
tried("slice", slices, addressType="FQDN", endpoints=[{"addresses": ["a.b"]}])
tried("slice of IPv6", slices, addressType="IPv6", endpoints=[{"addresses": ["FD00::1"]}])
NETWORK = "/apis/networking.k8s.io/v1/namespaces/told"
backend = {"defaultBackend": {"service": {"name": "a", "port": {"number": 1}}}}
tried("ingress", NETWORK + "/ingresses", {"annotations": {"kubernetes.io/ingress.class": "a"}}, spec=backend)
peers = [{"ipBlock": {"cidr": "FD00::/64", "except": ["FD00::/112"]}}]
tried("policy", NETWORK + "/networkpolicies", spec={"ingress": [{"from": peers}], "egress": [{"to": peers}]})
service = {"type": "LoadBalancer", "ports": [{"port": 1}], "loadBalancerIP": "FD00::1", "loadBalancerSourceRanges": ["FD00::/64"]}
ask("service", "POST", CORE + "/services", {"metadata": {"name": "a"}, "spec": service})
reached = {"status": {"loadBalancer": {"ingress": [{"ip": "FD00::1"}]}}}
ask("its status", "PATCH", CORE + "/services/a/status", reached, MERGE)
ask("ingress", "POST", NETWORK + "/ingresses", {"metadata": {"name": "a"}, "spec": backend})
ask("its status", "PATCH", NETWORK + "/ingresses/a/status", reached, MERGE)
plain = {"containers": [{"name": "c", "image": "a:1"}]}
ask("pod", "POST", CORE + "/pods", {"metadata": {"name": "a"}, "spec": plain})
addresses = {"podIP": "FD00::1", "hostIP": "FD00::2", "hostIPs": [{"ip": "FD00::2"}]}
ask("its status", "PATCH", CORE + "/pods/a/status", {"status": addresses}, MERGE)
ask("both times", "GET", CORE + "/pods/a/log?sinceSeconds=0&sinceTime=2026-01-01T00:00:00Z&tailLines=-1&limitBytes=0")

BATCH = "/apis/batch/v1/namespaces/told"
job = {"template": {"spec": {**plain, "restartPolicy": "Never"}}}
tried("large job", BATCH + "/jobs", spec={**job, "completionMode": "Indexed", "completions": 100_001, "parallelism": 10_001})
for zone in ["utc", "UTC", "europe/berlin", "Europe/Berlin", "Etc/Unknown", "Etc/GMT+1"]:
    tried(zone, BATCH + "/cronjobs", spec={"schedule": "* * * * *", "timeZone": zone, "jobTemplate": {"spec": job}})
labels = {"a": "b"}
workload = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": plain}}
APPS = "/apis/apps/v1/namespaces/told"
templates = [{"metadata": {"name": "a"}, "spec": {**claim, "resources": {"requests": {"storage": "1.5"}}}}]
tried("set", APPS + "/statefulsets", spec={**workload, "revisionHistoryLimit": -1, "volumeClaimTemplates": templates})
ask("deployment", "POST", APPS + "/deployments", {"metadata": {"name": "a"}, "spec": workload})
ask("its scale", "GET", APPS + "/deployments/a/scale?includeObject=None", headers=TABLE)
ask("another one", "DELETE", APPS + "/deployments/a", {"preconditions": {"uid": "x"}})
ask("no options", "DELETE", APPS + "/deployments/a", "null")
for version in ["0", "5", "x"]:
    tried(f"version {version}", CORE + "/configmaps", {"resourceVersion": version})
    ask(f"version {version}", "POST", CORE + "/configmaps", {"metadata": {"name": "v" + version, "resourceVersion": version}})
PRIORITIES = "/apis/scheduling.k8s.io/v1/priorityclasses"
ask("priority", "POST", PRIORITIES, {"metadata": {"name": "told"}, "value": 1})
ask("as the default", "PATCH", PRIORITIES + "/told?dryRun=All", {"globalDefault": True}, MERGE)

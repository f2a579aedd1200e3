"""Rules of the core kinds that take several fields, an annotation, an update or a size to break."""

CORE, MERGE, DRY = "/api/v1/namespaces/rules", "application/merge-patch+json", "?dryRun=All"
PODS, VOLUMES, CLAIMS = CORE + "/pods", "/api/v1/persistentvolumes", CORE + "/persistentvolumeclaims"
ask("namespace", "POST", "/api/v1/namespaces", {"metadata": {"name": "rules"}})
ask("account", "POST", CORE + "/serviceaccounts", {"metadata": {"name": "default"}})


def tried(what, path, annotations=None, **fields):
    ask(what, "POST", path + DRY, {"metadata": {"name": "a", "annotations": annotations}, **fields})


def made(path, name, **fields):
    ask(name, "POST", path, {"metadata": {"name": name}, **fields})


def patched(what, path, **fields):
    ask(what, "PATCH", path + DRY, fields, MERGE)


def box(name="c", **fields):
    return {"name": name, "image": "a:1", **fields}


def of_pod(c=None, **spec):
    return {"automountServiceAccountToken": False, "containers": [box(**(c or {}))], **spec}


def pod(what, annotations=None, c=None, **spec):
    tried(what, PODS, annotations, spec=of_pod(c, **spec))


def template(what, annotations=None, c=None, **spec):
    tried(what, CORE + "/podtemplates", template={"metadata": {"annotations": annotations}, "spec": of_pod(c, **spec)})


def source(what, **source):
    pod(what, volumes=[{"name": "v", **source}])


def volume(what, **spec):
    tried(what, VOLUMES, spec={"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1"}, **spec})


def context(**fields):
    return {"securityContext": fields}


def windows(**options):
    return context(windowsOptions=options)


SECCOMP, OWN_SECCOMP = "seccomp.security.alpha.kubernetes.io/pod", "container.seccomp.security.alpha.kubernetes.io/c"
ARMOR = "container.apparmor.security.beta.kubernetes.io/c"
LOCAL = {"type": "Localhost", "localhostProfile": "a"}
for profile in [{"type": "Unconfined"}, {"type": "RuntimeDefault"}, LOCAL]:
    pod("seccomp", {SECCOMP: "localhost/b", OWN_SECCOMP: "docker/default"}, context(seccompProfile=profile), **context(seccompProfile=profile))
    pod("armor", {ARMOR: "localhost/b"}, context(appArmorProfile=profile))
template("seccomp", {SECCOMP: "unconfined"}, **context(seccompProfile=LOCAL))
template("armor of the pod", {ARMOR: "unconfined"}, **context(appArmorProfile=LOCAL))
pod("empty armor", {ARMOR: ""}, **context(appArmorProfile=LOCAL))
pod("padded armor annotation", {ARMOR: "localhost/ a"})
pod("seccomp path", {SECCOMP: "localhost/../a"})
for name in [" a", "a" * 4096]:
    pod("armor name", **context(appArmorProfile={**LOCAL, "localhostProfile": name}))
pod("tolerations annotation", {"scheduler.alpha.kubernetes.io/tolerations": '[{"operator": "x"}]'})
pod("mirror", {"kubernetes.io/config.mirror": "x"})
template("mirror", {"kubernetes.io/config.mirror": "x"})
pod("sysctls", hostIPC=True, hostNetwork=True, **context(sysctls=[{"name": n, "value": "1"} for n in ["net/a", "kernel.sem", "kernel.msgmax", "kernel/shmall", "kernel.shmx", "kernel.shm_rmid_forced","kernel.msg", "kernel.shm", "fs/mqueue/a"]]))
pod("host process differs", c=windows(hostProcess=False), hostNetwork=True, **windows(hostProcess=True))
pod("host process mixed", c=windows(hostProcess=True), hostNetwork=True, initContainers=[box("i")])
for name in ["a\\b\\c", "a\n", "a\\", ". .", "a" * 105, "a" * 256 + "\\a", ".a\\b"]:
    pod("user name", **windows(runAsUserName=name))
pod("gmsa", **windows(gmsaCredentialSpec="a" * 65537))
template("host port", c={"ports": [{"containerPort": 1, "hostPort": 2}]}, hostNetwork=True)
pod("host port of init", initContainers=[box("i", ports=[{"containerPort": 1, "hostPort": 2}])], hostNetwork=True)
pod("host port twice in init", initContainers=[box("h"), box("i", ports=[{"containerPort": 1, "hostPort": 2}] * 2)])
CLAIM = {"name": "v", "persistentVolumeClaim": {"claimName": "a-e"}}
ASKED = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}}
pod("device and mount", c={"volumeMounts": [{"name": "v", "mountPath": "/a"}], "volumeDevices": [{"name": "v", "devicePath": "/a"}]}, volumes=[CLAIM])
pod("device path", c={"volumeDevices": [{"name": "v", "devicePath": "/a/../b"}]}, volumes=[CLAIM])
pod("own claim", volumes=[CLAIM, {"name": "e", "ephemeral": {"volumeClaimTemplate": {"spec": ASKED}}}])
source("claim metadata", ephemeral={"volumeClaimTemplate": {"metadata": {"name": "a", "namespace": "a", "finalizers": ["a/b"]}, "spec": ASKED}})
template("image volume", volumes=[{"name": "v", "image": {}}])
source("flocker", flocker={"datasetName": "a/b", "datasetUUID": "a"})
source("flex", flexVolume={"driver": "a", "options": {"kubernetes.io/a": "", "x.K8s.io/a": "", "k8s.io": ""}})
source("quobyte", quobyte={"registry": "a", "volume": "a"})
source("quobyte tenant", quobyte={"registry": "a:1", "volume": "a", "tenant": "a" * 65})
for name in ["iqn.a", "eui.a", "naa.a"]:
    source("iscsi", iscsi={"targetPortal": "a", "iqn": name, "lun": 0, "initiatorName": name})
source("long iscsi", iscsi={"targetPortal": "a" * 64, "iqn": "iqn.2001-04.a:b", "lun": 0, "initiatorName": "iqn.2001-04.a:b"})
source("storageos", storageos={"volumeName": "A", "volumeNamespace": "A", "secretRef": {}})
source("cinder", cinder={"volumeID": "a", "secretRef": {}})
source("csi secret", csi={"driver": "a", "nodePublishSecretRef": {"name": "A"}})
for name in ["ephemeral-storage", "hugepages-2Mi"]:
    pod("divisor", c={"env": [{"name": "a", "valueFrom": {"resourceFieldRef": {"resource": "limits." + name, "divisor": "3"}}}]})
pod("subscript", c={"env": [{"name": "a", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name['a']"}}}]})
TERM = {"topologyKey": "a", "labelSelector": {}, "matchLabelKeys": ["a"], "mismatchLabelKeys": ["a"]}
pod("both keys", affinity={"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [TERM]}})

made(PODS, "p", spec=of_pod(restartPolicy="Never", initContainers=[box("i"), box("s", restartPolicy="Always")], volumes=[{"name": "v", "emptyDir": {}}], tolerations=[{"key": "a", "operator": "Exists"}], os={"name": "linux"}))
P = PODS + "/p"
for fields in [
    {"volumeMounts": [{"name": "v", "mountPath": "/a", "subPath": "a"}, {"name": "v", "mountPath": "/b", "subPathExpr": "a"}]},
    {"resizePolicy": [{"resourceName": "cpu", "restartPolicy": "NotRequired"}]},
    {"resources": {"limits": {}}},
    windows(hostProcess=True),
]:
    patched("debugger", P + "/ephemeralcontainers", spec={"ephemeralContainers": [box("e", **fields)]})
ask("debugger", "PATCH", P + "/ephemeralcontainers", {"spec": {"ephemeralContainers": [box("e")]}}, MERGE)
patched("changed debugger", P + "/ephemeralcontainers", spec={"ephemeralContainers": [box("e", tty=True)]})


def states(**state):
    lists = {"containerStatuses": "c", "initContainerStatuses": "is", "ephemeralContainerStatuses": "e"}
    return {field: [{"name": name, "state": state} for name in names] for field, names in lists.items()}


ask("ended", "PATCH", P + "/status", {"status": {**states(terminated={"exitCode": 0}), "observedGeneration": 1, "conditions": [{"type": "Ready", "status": "True", "observedGeneration": 1}]}}, MERGE)
patched("revived", P + "/status", status=states(running={}))
patched("generation left out", P + "/status", status={"observedGeneration": None, "conditions": [{"type": "Ready", "status": "False"}]})

NODES = "/api/v1/nodes"
AVOID = "scheduler.alpha.kubernetes.io/preferAvoidPods"
tried("taints annotation", NODES, {"scheduler.alpha.kubernetes.io/taints": '[{"key": "a"}]'})
tried("avoid", NODES, {AVOID: '{"preferAvoidPods": [{}]}'})
tried("swap", NODES, status={"nodeInfo": {"swap": {"capacity": -1}}})

NFS = {"nfs": {"server": "a", "path": "/"}}
volume("attributes class", volumeAttributesClassName="a", **NFS)
volume("root", hostPath={"path": "//."}, persistentVolumeReclaimPolicy="Recycle")
volume("rbd", rbd={"monitors": ["a"], "image": "a"})
volume("scaleio", scaleIO={"gateway": "a", "system": "a", "volumeName": "a", "secretRef": {"name": "a"}})
volume("azure disk", azureDisk={"diskName": "a", "diskURI": "https://a"})
volume("azure file", azureFile={"secretName": "a", "shareName": "a", "secretNamespace": ""})
volume("gluster", glusterfs={"endpoints": "a", "path": "a", "endpointsNamespace": "A"})
volume("cinder", cinder={"volumeID": "a", "secretRef": {}})
volume("storageos", storageos={"volumeName": "a", "secretRef": {}})
made(VOLUMES, "ruled", spec={"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1"}, "volumeAttributesClassName": "a", "csi": {"driver": "a", "volumeHandle": "a"}})
patched("class taken", VOLUMES + "/ruled", spec={"volumeAttributesClassName": None})
made(CLAIMS, "a", spec={**ASKED, "volumeAttributesClassName": "a"})
ask("bound", "PATCH", CLAIMS + "/a/status", {"status": {"phase": "Bound", "currentVolumeAttributesClassName": "a"}}, MERGE)
for name in [None, ""]:
    patched("class taken", CLAIMS + "/a", spec={"volumeAttributesClassName": name})
patched("other request", CLAIMS + "/a", spec={"resources": {"requests": {"cpu": "1"}}})

SERVICES, PORT = CORE + "/services", {"ports": [{"port": 1}]}
RANGES = "service.beta.kubernetes.io/load-balancer-source-ranges"
tried("ranges annotation", SERVICES, {RANGES: "a, 10.0.0.0/8"}, spec={"type": "LoadBalancer", **PORT})
tried("ranges annotation without balancer", SERVICES, {RANGES: "10.0.0.0/8"}, spec=PORT)
tried("hints", SERVICES, {"service.kubernetes.io/topology-mode": "Auto", "service.kubernetes.io/topology-aware-hints": "x"}, spec=PORT)
tried("old hints", SERVICES, {"service.kubernetes.io/topology-aware-hints": "x"}, spec=PORT)
tried("dot", SERVICES, spec={"type": "ExternalName", "externalName": "."})
tried("dotted", SERVICES, spec={"type": "ExternalName", "externalName": "A."})
tried("multicast", CORE + "/endpoints", subsets=[{"addresses": [{"ip": "ff12::1"}]}])
tried("null", CORE + "/secrets", type="kubernetes.io/dockerconfigjson", stringData={".dockerconfigjson": "null"})
tried("list", CORE + "/secrets", type="kubernetes.io/dockerconfigjson", stringData={".dockerconfigjson": "[]"})
tried("overcommit", CORE + "/limitranges", spec={"limits": [{"type": "Container", "default": {"a.b/c": "2"}, "defaultRequest": {"a.b/c": "1"}}]})
QUOTAS = CORE + "/resourcequotas"
for name in ["storage", "attachable-volumes-a", "limits.hugepages-2Mi", "services.loadbalancers"]:
    tried("quota " + name, QUOTAS, spec={"hard": {name: "1500m"}})
tried("scopes", QUOTAS, spec={"scopeSelector": {"matchExpressions": [{"scopeName": s, "operator": "Exists"} for s in ["BestEffort", "NotBestEffort"]]}})
pod("attachable", c={"resources": {"limits": {"attachable-volumes-a": "1"}}})
NEW = {"eventTime": "2020-01-01T00:00:00.000000Z", "reportingComponent": "a", "reportingInstance": "a", "action": "a", "reason": "a"}
tried("event elsewhere", CORE + "/events", involvedObject={"namespace": "b"}, **NEW)
tried("old event of the cluster", "/api/v1/namespaces/kube-system/events", involvedObject={})
ask("finalize", "PUT", CORE + "/finalize" + DRY, {"metadata": {"name": "rules"}, "spec": {"finalizers": ["a"]}})

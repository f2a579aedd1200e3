"""Paths that lead nowhere, and what each group checks."""

ask("ns", "POST", "/api/v1/namespaces", {"metadata": {"name": "v"}})
ns = "/api/v1/namespaces/v"
A = "/apis"
ask("sa", "POST", ns + "/serviceaccounts", {"metadata": {"name": "default"}})
ask("415 post", "POST", ns + "/configmaps", "x", "text/plain")
ask("415 put", "PUT", ns + "/configmaps/a", "x", "text/plain")
ask("415 delete", "DELETE", ns + "/configmaps/a", "x", "text/plain")
ask("406 list", "GET", ns + "/configmaps", headers={"Accept": "text/html"})
ask("406 proto crd", "GET", "/version", headers={"Accept": "text/html"})
ask("405", "POST", ns + "/configmaps/a", {})
ask("405b", "DELETE", "/api/v1/nodes/x/status")
ask("sub unknown", "GET", ns + "/pods/a/foo")
ask("grp unknown res", "GET", "/apis/apps/v1/foos")
ask("grp unknown ver", "GET", "/apis/apps/v9/deployments")
ask("api v2", "GET", "/api/v2/pods")
ask("root unknown", "GET", "/foo")
rb = A + "/rbac.authorization.k8s.io/v1"
ask(
    "role",
    "POST",
    rb + "/clusterroles",
    {"metadata": {"name": "q"}, "rules": [{"verbs": ["get"], "resources": ["pods"], "apiGroups": [""]}]},
)
ask(
    "role bad",
    "POST",
    rb + "/clusterroles",
    {
        "metadata": {"name": "q/z"},
        "rules": [
            {"verbs": [], "resources": ["pods"]},
            {"verbs": ["get"], "nonResourceURLs": ["/x"], "resources": ["a"], "apiGroups": [""]},
        ],
    },
)
ask(
    "rb bad",
    "POST",
    rb + "/clusterrolebindings",
    {
        "metadata": {"name": "q"},
        "roleRef": {"kind": "X", "name": "", "apiGroup": "z"},
        "subjects": [{"kind": "Y", "name": ""}, {"kind": "ServiceAccount", "name": "s"}],
    },
)
ask(
    "rb",
    "POST",
    rb + "/clusterrolebindings",
    {
        "metadata": {"name": "q"},
        "roleRef": {"kind": "ClusterRole", "name": "q", "apiGroup": "rbac.authorization.k8s.io"},
        "subjects": [{"kind": "User", "name": "u"}],
    },
)
ask("rb change", "PATCH", rb + "/clusterrolebindings/q", {"roleRef": {"name": "z"}}, "application/merge-patch+json")
ask(
    "ing",
    "POST",
    A + "/networking.k8s.io/v1/namespaces/v/ingresses",
    {
        "metadata": {"name": "i"},
        "spec": {
            "rules": [
                {
                    "host": "a.b",
                    "http": {
                        "paths": [
                            {
                                "path": "/",
                                "pathType": "Prefix",
                                "backend": {"service": {"name": "s", "port": {"number": 80}}},
                            }
                        ]
                    },
                }
            ]
        },
    },
)
ask(
    "ing bad",
    "POST",
    A + "/networking.k8s.io/v1/namespaces/v/ingresses",
    {
        "metadata": {"name": "i2"},
        "spec": {"rules": [{"host": "A_b", "http": {"paths": [{"path": "x", "pathType": "Q", "backend": {}}]}}]},
    },
)
ask(
    "np",
    "POST",
    A + "/networking.k8s.io/v1/namespaces/v/networkpolicies",
    {
        "metadata": {"name": "i"},
        "spec": {
            "podSelector": {},
            "ingress": [{"from": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["11.0.0.0/8"]}}]}],
        },
    },
)
ask(
    "np ok",
    "POST",
    A + "/networking.k8s.io/v1/namespaces/v/networkpolicies",
    {"metadata": {"name": "i"}, "spec": {"podSelector": {}, "ingress": [{}]}},
)
ask(
    "pdb",
    "POST",
    A + "/policy/v1/namespaces/v/poddisruptionbudgets",
    {"metadata": {"name": "i"}, "spec": {"minAvailable": 1, "maxUnavailable": 2}},
)
ask(
    "pdb ok",
    "POST",
    A + "/policy/v1/namespaces/v/poddisruptionbudgets",
    {"metadata": {"name": "i"}, "spec": {"minAvailable": 1}},
)
ask(
    "hpa",
    "POST",
    A + "/autoscaling/v2/namespaces/v/horizontalpodautoscalers",
    {
        "metadata": {"name": "i"},
        "spec": {"scaleTargetRef": {"kind": "Deployment", "name": "d", "apiVersion": "apps/v1"}, "maxReplicas": 3},
    },
)
ask("hpa v1", "GET", A + "/autoscaling/v1/namespaces/v/horizontalpodautoscalers/i")
ask(
    "hpa bad",
    "POST",
    A + "/autoscaling/v2/namespaces/v/horizontalpodautoscalers",
    {
        "metadata": {"name": "i2"},
        "spec": {
            "scaleTargetRef": {"kind": "", "name": ""},
            "maxReplicas": 0,
            "minReplicas": 0,
            "metrics": [
                {"type": "Q"},
                {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization"}}},
            ],
        },
    },
)
ask(
    "pvc",
    "POST",
    ns + "/persistentvolumeclaims",
    {
        "metadata": {"name": "p"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    },
)
ask(
    "pvc bad",
    "POST",
    ns + "/persistentvolumeclaims",
    {"metadata": {"name": "p2"}, "spec": {"accessModes": ["X"], "resources": {"requests": {"storage": "-1Gi"}}}},
)
ask(
    "pvc shrink",
    "PATCH",
    ns + "/persistentvolumeclaims/p",
    {"spec": {"resources": {"requests": {"storage": "2Gi"}}}},
    "application/merge-patch+json",
)
ask(
    "pv",
    "POST",
    "/api/v1/persistentvolumes",
    {
        "metadata": {"name": "p"},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/x"}},
    },
)
ask(
    "pv bad",
    "POST",
    "/api/v1/persistentvolumes",
    {
        "metadata": {"name": "p2"},
        "spec": {"capacity": {"cpu": "1"}, "hostPath": {"path": "/x/.."}, "nfs": {"path": "x", "server": ""}},
    },
)
ask("sc", "POST", A + "/storage.k8s.io/v1/storageclasses", {"metadata": {"name": "p"}, "provisioner": "x"})
ask("pc", "POST", A + "/scheduling.k8s.io/v1/priorityclasses", {"metadata": {"name": "p"}, "value": 2000000000})
ask(
    "lease",
    "POST",
    A + "/coordination.k8s.io/v1/namespaces/v/leases",
    {"metadata": {"name": "p"}, "spec": {"leaseDurationSeconds": 0}},
)
ask("node", "POST", "/api/v1/nodes", {"metadata": {"name": "n1"}})
ask(
    "node taint bad",
    "PATCH",
    "/api/v1/nodes/n1",
    {
        "spec": {
            "taints": [
                {"key": "a", "effect": "Q"},
                {"key": "b", "value": "", "effect": "NoSchedule"},
                {"key": "b", "effect": "NoSchedule"},
            ]
        }
    },
    "application/merge-patch+json",
)
ask(
    "quota",
    "POST",
    ns + "/resourcequotas",
    {"metadata": {"name": "q"}, "spec": {"hard": {"pods": "1", "foo": "2", "requests.cpu": "x"}}},
)
ask(
    "quota2",
    "POST",
    ns + "/resourcequotas",
    {"metadata": {"name": "q"}, "spec": {"hard": {"pods": "1", "foo": "2"}, "scopes": ["X"]}},
)
ask(
    "limitrange",
    "POST",
    ns + "/limitranges",
    {
        "metadata": {"name": "q"},
        "spec": {"limits": [{"type": "Container", "max": {"cpu": "1"}, "default": {"cpu": "2"}, "min": {"cpu": "3"}}]},
    },
)
ask(
    "eviction",
    "POST",
    ns + "/pods/none/eviction",
    {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "none"}},
)
ask(
    "binding",
    "POST",
    ns + "/pods/none/binding",
    {"target": {"kind": "Node", "name": "n1"}, "metadata": {"name": "none"}},
)
ask("token", "POST", ns + "/serviceaccounts/default/token", {"spec": {"expirationSeconds": 10}})
ask(
    "sar",
    "POST",
    A + "/authorization.k8s.io/v1/subjectaccessreviews",
    {"spec": {"user": "u", "resourceAttributes": {"verb": "get", "resource": "pods"}}},
)
ask("sar none", "POST", A + "/authorization.k8s.io/v1/subjectaccessreviews", {"spec": {}})
ask(
    "csr",
    "POST",
    A + "/certificates.k8s.io/v1/certificatesigningrequests",
    {"metadata": {"name": "c"}, "spec": {"request": "eA==", "signerName": "x", "usages": ["q"]}},
)
ask(
    "event",
    "POST",
    ns + "/events",
    {"metadata": {"name": "e"}, "involvedObject": {"kind": "Pod", "namespace": "v", "name": "x"}},
)
ask(
    "event ns",
    "POST",
    ns + "/events",
    {"metadata": {"name": "e2"}, "involvedObject": {"kind": "Pod", "namespace": "q", "name": "x"}},
)
ask(
    "vap",
    "POST",
    A + "/admissionregistration.k8s.io/v1/validatingadmissionpolicies",
    {"metadata": {"name": "e"}, "spec": {"validations": [{"expression": "object.foo >"}]}},
)
ask(
    "vwc",
    "POST",
    A + "/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
    {
        "metadata": {"name": "e"},
        "webhooks": [
            {
                "name": "x",
                "clientConfig": {},
                "rules": [{"operations": ["Q"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*", "pods"]}],
            }
        ],
    },
)
ask("ns list sel", "GET", "/api/v1/namespaces?labelSelector=kubernetes.io/metadata.name%3Dv")
ask("deletecollection", "DELETE", ns + "/configmaps?labelSelector=a%3Db")
ask("watch bad", "GET", ns + "/configmaps?watch=1&resourceVersion=x")
ask("watch timeout", "GET", ns + "/configmaps?watch=1&timeoutSeconds=1&labelSelector=none")
ask("sendInitial", "GET", ns + "/configmaps?watch=1&sendInitialEvents=true")
ask("cs", "GET", "/api/v1/componentstatuses")
ask("version", "GET", "/version")
ask("api", "GET", "/api")
ask("api v1", "GET", "/api/v1")
ask("apps v1", "GET", "/apis/apps/v1")
ask("batch v1", "GET", "/apis/batch/v1")
ask("apis batch", "GET", "/apis/batch")

"""Definitions and their objects."""

import copy
import time

ask("ns", "POST", "/api/v1/namespaces", {"metadata": {"name": "v"}})
ns = "/api/v1/namespaces/v"
A = "/apis"
crd = {
    "metadata": {"name": "ws.x.com"},
    "spec": {
        "group": "x.com",
        "scope": "Namespaced",
        "names": {"plural": "ws", "kind": "W"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "subresources": {
                    "status": {},
                    "scale": {"specReplicasPath": ".spec.n", "statusReplicasPath": ".status.n"},
                },
                "additionalPrinterColumns": [
                    {"name": "N", "type": "integer", "jsonPath": ".spec.n"},
                    {"name": "L", "type": "string", "jsonPath": ".spec.l[*].a"},
                ],
                "schema": {
                    "openAPIV3Schema": {
                        "type": "object",
                        "properties": {
                            "spec": {
                                "type": "object",
                                "required": ["n"],
                                "x-kubernetes-validations": [
                                    {"rule": "self.n < 10", "message": "too many"},
                                    {"rule": "!has(oldSelf.s) || self.s == oldSelf.s"},
                                ],
                                "properties": {
                                    "n": {"type": "integer", "default": 1, "minimum": 0},
                                    "s": {"type": "string", "maxLength": 5, "enum": ["a", "b"]},
                                    "l": {
                                        "type": "array",
                                        "items": {"type": "object", "properties": {"a": {"type": "string"}}},
                                    },
                                    "q": {"x-kubernetes-int-or-string": True},
                                    "m": {"type": "object", "additionalProperties": {"type": "string"}},
                                },
                            },
                            "status": {"type": "object", "properties": {"n": {"type": "integer"}}},
                        },
                    }
                },
            }
        ],
    },
}
ask("crd", "POST", A + "/apiextensions.k8s.io/v1/customresourcedefinitions", crd)
time.sleep(3)  # Upstream takes a while to serve it.
c2 = copy.deepcopy(crd)
c2["metadata"]["name"] = "wrong"
c2["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["z"] = {"type": "foo"}
ask("crd bad", "POST", A + "/apiextensions.k8s.io/v1/customresourcedefinitions", c2)
W = A + "/x.com/v1/namespaces/v/ws"
w = lambda n, s: {"apiVersion": "x.com/v1", "kind": "W", "metadata": {"name": n}, "spec": s}
ask("cr", "POST", W, w("a", {"n": 2, "l": [{"a": "1"}, {"a": "2"}], "junk": 1}))
ask("cr default", "POST", W, w("b", {}))
ask("cr no spec", "POST", W, {"apiVersion": "x.com/v1", "kind": "W", "metadata": {"name": "nospec"}})
ask("cr cel", "POST", W, w("c", {"n": 20, "s": "zzzzzzzz"}))
ask("cr types", "POST", W, w("c", {"n": "x", "m": {"a": 1}, "l": {}, "q": 1.5}))
ask("cr strict", "POST", W + "?fieldValidation=Strict", w("c", {"n": 1, "junk": {"a": 1}}))
ask("cr transition", "PATCH", W + "/a", {"spec": {"s": "a"}}, "application/merge-patch+json")
ask("cr transition2", "PATCH", W + "/a", {"spec": {"s": "b"}}, "application/merge-patch+json")
ask("cr smp", "PATCH", W + "/a", {"spec": {"s": "b"}}, "application/strategic-merge-patch+json")
ask("cr scale", "GET", W + "/a/scale")
ask(
    "cr status",
    "PATCH",
    W + "/a/status",
    {"status": {"n": 3, "k": 1}, "spec": {"n": 7}},
    "application/merge-patch+json",
)
ask("cr table", "GET", W, headers={"Accept": "application/json;as=Table;v=v1;g=meta.k8s.io"})
ask("cr apply", "PATCH", W + "/ap?fieldManager=m", w("ap", {"n": 2, "l": [{"a": "1"}]}), "application/apply-patch+yaml")
ask("cr missing", "GET", W + "/zz")
ask("cr delete", "DELETE", W + "/b")

# A version that is served but not stored, and is laxer than the stored one.
laxer = {"name": "v2", "served": True, "storage": False, "schema": copy.deepcopy(crd["spec"]["versions"][0]["schema"])}
del laxer["schema"]["openAPIV3Schema"]["properties"]["spec"]["x-kubernetes-validations"]
versions = {"spec": {"versions": [*crd["spec"]["versions"], laxer]}}
MERGE = "application/merge-patch+json"
ask("crd v2", "PATCH", A + "/apiextensions.k8s.io/v1/customresourcedefinitions/ws.x.com", versions, MERGE)
time.sleep(3)
W2, v2 = W.replace("/v1/", "/v2/"), {"apiVersion": "x.com/v2"}
ask("cr laxer", "POST", W2, {**w("lax", {"n": 20}), **v2})
ask("cr generated name", "POST", W2, {**w("", {"n": -1}), **v2, "metadata": {"generateName": "g-"}})
ask("cr bare finalizers", "PATCH", W + "/a", {"metadata": {"finalizers": ["a", "a.b"]}}, MERGE)

"""The order of admission, what policies are shown, and what they do when they are broken."""

import time

GROUP = "/apis/admissionregistration.k8s.io/v1"
NAMESPACE = "/api/v1/namespaces/default"


def policy(name, resource, expression, action="Deny", operation="CREATE", **spec):
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": [operation], "resources": [resource]}
    spec |= {"matchConstraints": {"resourceRules": [rule | {"resourceNames": [name]}]}}
    spec |= {"validations": [{"expression": expression}]}
    ask(name, "POST", f"{GROUP}/validatingadmissionpolicies", {"metadata": {"name": name}, "spec": spec})
    binding = {"policyName": name, "validationActions": [action]}
    ask(name, "POST", f"{GROUP}/validatingadmissionpolicybindings", {"metadata": {"name": name}, "spec": binding})


maps = {
    "unknown-kind": ("true", {"action": "Warn", "paramKind": {"apiVersion": "a.io/v1", "kind": "None"}}),
    "annotation": ("true", {"action": "Warn", "auditAnnotations": [{"key": "k", "valueExpression": "string(object.no)"}]}),
    "account": ("authorizer.serviceAccount('default', 'a').path('/apis').check('get').allowed()", {}),
    "no-field": ("request.user == 'a'", {}),
    "no-uid": ("request.uid == 'a'", {}),
    "fields": ("request.kind == request.requestKind && request.options.kind == 'CreateOptions'", {}),
    "extra": ("request.userInfo.?extra.a.orValue([]).all(one, one != '')", {}),
    "namespace": ("namespaceObject != null && namespaceObject.status.phase == 'Active'", {}),
}
for name, (expression, more) in maps.items():
    policy(name, "configmaps", expression, **more)
policy("graceful", "pods", "request.options.gracePeriodSeconds == 30", operation="DELETE")
policy("asker", "serviceaccounts/token", "size(object.spec.audiences) == 0")
time.sleep(3)  # Upstream looks for new policies once a second, and says nowhere that it has.

for name in maps:
    ask(name, "POST", f"{NAMESPACE}/configmaps", {"metadata": {"name": name}})
ask("an account", "POST", f"{NAMESPACE}/serviceaccounts", {"metadata": {"name": "asker"}})
ask("default audiences", "POST", f"{NAMESPACE}/serviceaccounts/asker/token", {})
foreign = {"spec": {"boundObjectRef": {"apiVersion": "a.io/v1", "kind": "Pod", "name": "graceful"}}}
ask("another account", "POST", f"{NAMESPACE}/serviceaccounts", {"metadata": {"name": "other"}})
ask("a pod of another group", "POST", f"{NAMESPACE}/serviceaccounts/other/token", foreign)
spec = {"nodeName": "n", "serviceAccountName": "other", "containers": [{"name": "c", "image": "i"}]}
ask("a pod", "POST", f"{NAMESPACE}/pods", {"metadata": {"name": "graceful"}, "spec": spec})
ask("the default grace period", "DELETE", f"{NAMESPACE}/pods/graceful")
slashless = [{"op": "add", "path": "x/data", "value": {"a": "b"}}]
ask("a path without its slash", "PATCH", f"{NAMESPACE}/configmaps/fields", slashless, "application/json-patch+json")

"""Admission policies at work. Before 1.36, upstream does not serve the mutating ones in v1."""

import time

GROUP = "/apis/admissionregistration.k8s.io/v1"
names = []


def bound(sort, spec, binding):
    name = f"p{len(names)}"
    names.append((name, spec))
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["podtemplates"]}
    matched = {"resourceRules": [{**rule, "resourceNames": [name]}]}
    named = lambda spec: {"metadata": {"name": name}, "spec": spec}
    ask(spec, "POST", f"{GROUP}/{sort}admissionpolicies", named({"matchConstraints": matched, **spec}))
    ask(spec, "POST", f"{GROUP}/{sort}admissionpolicybindings", named({"policyName": name, **binding}))


def variables(given):
    return [{"name": name, "expression": expression} for name, expression in given.items()]


def validate(expression, more={}, **given):
    spec = {"validations": [{"expression": expression}], "variables": variables(given), **more}
    bound("validating", spec, {"validationActions": ["Deny"]})


def mutate(*expressions, failure="Fail", **given):
    patch = lambda text: {"patchType": "JSONPatch", "jsonPatch": {"expression": text}}
    apply = lambda text: {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": text}}
    mutations = [(apply if text.startswith("Object") else patch)(text) for text in expressions]
    spec = {"mutations": mutations, "variables": variables(given), "failurePolicy": failure}
    bound("mutating", {**spec, "reinvocationPolicy": "Never"}, {})


def add(path, value):
    return f"[JSONPatch{{op: 'add', path: '{path}', value: {value}}}]"


validate("has(object.metadata.labels.a__dash__b)")
validate("object.metadata.__namespace__ == 'default'")
validate("request.__namespace__ == 'default'")
validate("request.namespace == namespaceObject.metadata.name && request.dryRun")
validate("request.subResource == ''")
validate("variables.b == 2", a="1", b="variables.a + 1", c="object.none")
validate("variables.a == 1", a="object.none")
validate("variables.a == 1", a="variables.b", b="1")
validate("variables.a == 'a'", a="1")
validate("variables.none == 1")
validate("true", {"matchConditions": [{"name": "a", "expression": "variables.a"}]}, a="true")
validate("true", {"matchConditions": [{"name": name, "expression": f"object.{name} == 1"} for name in "ab"]})
validate("true", {"auditAnnotations": [{"key": "a", "valueExpression": "string(object.none)"}]})
validate("true", {"validations": [{"expression": "false", "reason": "Unauthorized"}]})
for selector in ["fieldSelector('a=b')", "fieldSelector('a')", "labelSelector('a')", "labelSelector('(')"]:
    validate(f"authorizer.requestResource.{selector}.check('list').allowed()")
    validate(f"authorizer.requestResource.{selector}.check('list').errored()")
validate("authorizer.path(' ').check('get').allowed()")
validate("authorizer.group('').resource('').check('get').allowed()")
validate("authorizer.serviceAccount('a', 'B').path('/').check('get').allowed()")
validate("authorizer.serviceAccount('A', 'b').path('/').check('get').allowed()")
for failure in ["Fail", "Ignore"]:
    mutate(add("/template/none", "1"), failure=failure)
    mutate(add("/metadata/labels/x", "1"), failure=failure)
    mutate("Object{template: Object.template{none: 1}}", failure=failure)
    mutate(add("/metadata/labels/x", "object.none"), add("/metadata/labels/y", "'1'"), failure=failure)
mutate(add("/none/a", "1"))
mutate("[JSONPatch{op: 'replace', path: '/metadata/labels/x', value: '1'}]")
mutate("[JSONPatch{op: 'test', path: '/metadata/labels/x', value: '1'}]")
mutate(add("/template/spec/containers/-", "Object.template.spec.containers{name: 'b', image: 'b'}"))
mutate(add("/template/spec/containers/-", "variables.c"), c="Object.template.spec.containers{name: 'b', image: 'b'}")
mutate(*(add(f"/metadata/labels/{key}", "variables.n") for key in "xy"), n="string(size(object.metadata.labels))")
mutate("Object{metadata: Object.metadata{labels: {'x': variables.none}}}")
sidecar = "Object.template.spec.containers{name: 'b', image: 'b'}"
mutate(f"Object{{template: Object.template{{spec: Object.template.spec{{containers: [{sidecar}]}}}}}}")
mutate("Object{template: Object.template{spec: Object.template.spec{nodeSelector: {'a': 'b'}}}}")

time.sleep(8)  # Upstream takes a while to use them.
for name, spec in names:
    template = {"spec": {"containers": [{"name": "a", "image": "a"}]}}
    body = {"metadata": {"name": name, "labels": {"a-b": "1"}}, "template": template}
    ask(spec, "POST", "/api/v1/namespaces/default/podtemplates?dryRun=All", body)

"""Expressions in CEL: which are taken, as rules of a definition and in policies."""

text = {"type": "string", "maxLength": 40}
whole = {"type": "integer"}
few = lambda items: {"type": "array", "maxItems": 8, "items": items}
fields = {
    "n": whole,
    "x": {"type": "number"},
    "on": {"type": "boolean"},
    "s": text,
    "maybe": {**text, "nullable": True},
    "at": {**text, "format": "date-time"},
    "day": {**text, "format": "date"},
    "long": {**text, "format": "duration"},
    "raw": {**text, "format": "byte"},
    "port": {"x-kubernetes-int-or-string": True},
    "names": few(text),
    "numbers": few(whole),
    "counts": {"type": "object", "maxProperties": 8, "additionalProperties": whole},
    "refs": few({"type": "object", "properties": {"name": text, "namespace": text, "port": whole, "a-b": whole}}),
}
RULES = """
self.n > 1 && self.x > 1 && self.x * 2.0 < 3.5 && -self.n % 2 == 0
self.on
self == oldSelf || self.refs == oldSelf.refs
self.at - timestamp('2026-01-01T00:00:00Z') < duration('1h')
self.at - self.day > self.long && self.at + self.long > self.at
self.long + timestamp('2026-01-01T00:00:00Z') > self.at
timestamp(self.s) - self.at > self.long
self.at.getFullYear() > 2000 && int(self.at) > 0 && string(self.long) != ''
self.raw == b'a' && size(self.raw) < 9 && string(self.raw) == 'a'
type(self.port) == string ? self.port == '1%' : self.port == 1
(self.on ? self.port : 1) == 'a'
[1, 2].exists(n, n == self.port)
[dyn(1), dyn('a')][0] == 'a'
self.at != null && self.long != null && self.refs[0] != null
self.maybe != null
self.names != null
self.names + ['a'] != [] && 'a' in self.names && self.names.isSorted()
self.names.map(n, size(n)).sum() < 9 && self.names.map(n, n != '', size(n))[0] == 1
self.names.filter(n, n != '').all(n, n.matches('^a')) && self.names.join(',').contains('a')
self.refs.all(a, self.refs.exists_one(b, a.name == b.name && (has(a.port) ? a.port == b.port : true)))
self.refs.all(r, r.__namespace__ == r.namespace && r.a__dash__b > 0)
self.counts.all(k, k.startsWith('a') && self.counts[k] > 0) && 'a' in self.counts && self.counts.a == 1
self.counts.all(k, v, k != '' && v > 0)
self.names.all(v, self.counts.all(k, v, v > 0))
self.names.all(i, v, i < 9 && v != '')
self.counts.transformMap(k, v, v + 1).size() > 0
self.names.transformList(i, v, i).size() > 0
self.refs.sortBy(r, r.port).size() > 0
self.names.all(r, self.refs.sortBy(r, r.port).size() > 0)
self.?s.orValue('') != 'a' && self.counts[?'a'].orValue(0) == 0
self.?s.optMap(s, size(s)).orValue(0) == 0
self.refs[?0].name.hasValue()
[?self.?s, 'a'].size() == 1 && {?'a': self.?n}.size() == 1
{1: 'a'}[self.n] == 'a' && {'a': 1}[self.s] == 1
!(self.n in {})
'%s %d'.format([self.s, self.n]) != ''
self.s.split('/').size() == 2 && self.s.indexOf('a') < 2 && self.s.charAt(0) == 'a'
isQuantity(self.s) && quantity(self.s).isLessThan(quantity('1'))
isIP(self.s) && cidr('10.0.0.0/8').containsIP(self.s) && ip.isCanonical(self.s) && string(ip(self.s)) != ''
sets.contains(self.names, ['a']) && url(self.s).getHost() != ''
!format.dns1123Label().validate(self.s).hasValue()
type(self.long) == google.protobuf.Duration
1 + 1
self.n
self.s
self.names
self.port
null
self.n == 'a'
self.n == 1.0
self.n + self.x > 1
self.s > 1
self.n && true
!self.s
self.at > '2026'
self.long < 5
self.raw == 'a'
self.n.startsWith('a')
size(self.n) > 0
self.n.a == 1
1 in self.names
self.names['a'] == ''
self.counts[0] == 1
self.names.all(n, n > 1)
self.names.all(n, n)
self.n.all(n, true)
self.names.contains('a')
self.refs.exists(r, r.port == 'a')
self.refs.filter(r, r.port > 0).all(r, r.nam == '')
self.on ? 1 : true
slef.n > 1
self.s.nothing()
object.spec.n > 1
"""


def definition(rule):
    spec = {"type": "object", "properties": fields, "x-kubernetes-validations": [rule]}
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    spec = {"group": "x.com", "scope": "Cluster", "names": {"plural": "es", "kind": "E"}, "versions": [version]}
    path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All"
    ask(rule, "POST", path, {"metadata": {"name": "es.x.com"}, "spec": spec})


def policy(**given):
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    spec = {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "true"}], **given}
    path = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies?dryRun=All"
    ask(given, "POST", path, {"metadata": {"name": "e"}, "spec": spec})


for rule in RULES.strip().splitlines():
    definition({"rule": rule})
for rule in ["!oldSelf.hasValue() || oldSelf.value().n == self.n", "oldSelf.n.orValue(0) <= self.n"]:
    definition({"rule": rule, "optionalOldSelf": True})
for message in ["'is ' + self.s", "'is ' + self.n", "self.n", "self.nothing"]:
    definition({"rule": "true", "messageExpression": message})
for given in ["1 + 1", "'a'", "true", "null", "object.a", "1 + 'a'", "object.a + 1 > 2", "object.a ? 'a' : null"]:
    policy(validations=[{"expression": given}])
    policy(validations=[{"expression": "true", "messageExpression": given}])
    policy(matchConditions=[{"name": "a", "expression": given}])
    policy(variables=[{"name": "a", "expression": given}])
    policy(auditAnnotations=[{"key": "a", "valueExpression": given}])
for given in ["1 + 1", "device.driver == 'a'", "device.attributes['a'].b"]:
    body = {"metadata": {"name": "e"}, "spec": {"selectors": [{"cel": {"expression": given}}]}}
    ask(given, "POST", "/apis/resource.k8s.io/v1/deviceclasses?dryRun=All", body)

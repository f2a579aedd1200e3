"""The IP families and addresses of services. Best run with `--ranges 10.96.0.0/16,fd00::/112` too, and the other way round."""

from itertools import count, product

SERVICES = "/api/v1/namespaces/default/services"
MERGE = "application/merge-patch+json"
POLICIES = [None, "SingleStack", "PreferDualStack", "RequireDualStack"]
FAMILIES = [None, ["IPv4"], ["IPv6"], ["IPv4", "IPv6"], ["IPv6", "IPv4"]]
numbers = count(1)


def addresses(short, number):
    """`4` and `6` are the service's own addresses, `a` and `b` others."""
    four, six = f"{number // 250}.{number % 250 + 1}", f"{number:x}"
    known = {"4": f"10.96.{four}", "6": f"fd00::{six}", "a": "10.96.99.1", "b": "fd00::fff0", "N": "None", "x": "x"}
    return [known[letter] for letter in short]


def spec(policy, families, short, number):
    ips = addresses(short, number)
    fields = {"ipFamilyPolicy": policy, "ipFamilies": families, "clusterIPs": ips, "clusterIP": ips and ips[0]}
    return {name: value for name, value in fields.items() if value}


def create(what, number, own, query=""):
    service = {"metadata": {"name": f"s{number}"}, "spec": {"ports": [{"port": 80}], **own}}
    ask(what, "POST", SERVICES + query, service)


for case in product(POLICIES, FAMILIES, ["", "4", "6", "46", "64", "N", "4a", "N4", "4N", "x", "46a"]):
    number = next(numbers)
    create(f"new {case}", number, spec(*case, number), "?dryRun=All")
    if case[2] == "N":
        create(f"new, selecting {case}", number, {"selector": {"a": "b"}, **spec(*case, number)}, "?dryRun=All")
create("only the list", 0, {"clusterIPs": ["10.96.0.9"]})
create("outside", 0, {"clusterIP": "10.1.0.9"})

stored = [("SingleStack", "4"), ("SingleStack", "6"), ("RequireDualStack", "46"), ("PreferDualStack", "64"), (None, "N")]
for policy, short in stored:
    number = next(numbers)
    create(f"stored {policy} {short}", number, spec(policy, None, short, number))
    path = f"{SERVICES}/s{number}?dryRun=All"
    for case in product(POLICIES, FAMILIES, ["", "4", "6", "46", "64", "4b", "N"]):
        ask(f"{policy} {short} patched {case}", "PATCH", path, {"spec": spec(*case, number)}, MERGE)
    for case in product(POLICIES, FAMILIES[:2], ["", short]):
        whole = {"metadata": {"name": f"s{number}"}, "spec": {"ports": [{"port": 80}], **spec(*case, number)}}
        ask(f"{policy} {short} replaced {case}", "PUT", path, whole)
    for change in [{"selector": {"a": "b"}}, {"type": "ExternalName", "externalName": "a.b"}, {"clusterIP": None}]:
        ask(f"{policy} {short} patched {change}", "PATCH", path, {"spec": change}, MERGE)
ask("ranges", "GET", "/apis/networking.k8s.io/v1/servicecidrs/kubernetes")

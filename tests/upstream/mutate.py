"""Mutates every field of the objects in samples.yaml and records where upstream's server and ours answer otherwise.

Every mutation is a dry run of a create, an update or a status update. Upstream's OpenAPI supplies the fields that a
sample lacks and the values of enums. One difference of each sort is printed; --out keeps all, for report.py.
"""

import base64
import functools
import json
import re
import time
from pathlib import Path

import yaml

from report import report
from servers import arguments, running

REMOVE = "<removed>"
BAD = "Bad /..%"
VOLATILE = {"uid", "resourceVersion", "creationTimestamp", "managedFields", "lastPhaseTransitionTime"}
VALUES = {
    "string": ["", BAD, "a.b"],
    "integer": [0, -1, 2**31 - 1],
    "boolean": [True, False],
    "object": [{}],
    "array": [[]],
    "Quantity": ["0", "-1", "1.0001", "9Ti"],
    "IntOrString": [0, -1, "", "0%", "200%", BAD],
    "Time": ["2020-01-01T00:00:00Z"],
    "MicroTime": ["2020-01-01T00:00:00.000000Z"],
    "byte": ["", "Yg=="],
}
# Pods cover their spec; in a workload's template only these have rules of their own.
IN_TEMPLATES = re.compile(r"restartPolicy|activeDeadline|ephemeralC|nodeSelector|hostname|containers(\.0\.image)?$")


def dotted(path):
    return ".".join(map(str, path))


def mutations(schemas, schema, value, path=()):
    """Pairs of a path and what to put there. `value` is None for a field that the sample lacks."""
    name = schema.get("allOf", [schema])[0].get("$ref", "").split("/")[-1]
    schema = schemas.get(name, schema)
    values = VALUES.get(name.split(".")[-1]) or VALUES.get(schema.get("format")) or VALUES.get(schema.get("type"), [])
    values = values + schema.get("enum", [])[:5]
    if value is not None:
        values.append(REMOVE)
    if isinstance(value, str) and values[0] == "":
        values += ["a" * 254, "*"]
        if re.match(r"\d+\.\d+\.\d+\.\d+", value):
            values += ["0" + value, "127.0.0.1", "2001:DB8::1", "10.1.0.1/16"]
    if "items" in schema:
        values.append(value + value[:1] if value else [BAD if schema["items"].get("type") == "string" else {}])
    if "additionalProperties" in schema:
        member = next(iter(value.values())) if value else "1234"
        values += [{**(value or {}), key: member} for key in (BAD, "beta.kubernetes.io/os")]
    yield from ((path, new) for new in values if path and new != value)
    if isinstance(value, list):
        for at, item in enumerate(value):
            yield from mutations(schemas, schema.get("items", {}), item, (*path, at))
    elif isinstance(value, dict):
        properties = schema.get("properties", {})
        later_item = path and isinstance(path[-1], int) and path[-1] > 0
        keys = value if later_item or name.endswith("ObjectMeta") else {**properties, **value}
        for key in keys:
            member = properties.get(key) or schema.get("additionalProperties", {})
            yield from mutations(schemas, member, value.get(key), (*path, key))


def replaced(value, path, new):
    """A copy of `value` with `new` at `path`."""
    copy = value.copy()
    if len(path) > 1:
        copy[path[0]] = replaced(value[path[0]], path[1:], new)
    elif new == REMOVE:
        del copy[path[0]]
    else:
        copy[path[0]] = new
    return copy


def leaves(value, path=()):
    """What two servers can have in common of an object, as `path=value`."""
    if isinstance(value, (dict, list)) and value:
        members = value.items() if isinstance(value, dict) else enumerate(value)
        return {leaf for key, member in members if key not in VOLATILE for leaf in leaves(member, (*path, key))}
    return {steady(f"{dotted(path)}={json.dumps(value)}")}


def steady(text):
    """`text` without uids, generated names and today's times."""
    return re.sub(r"[0-9a-f]{8}-[0-9a-f-]{27}|api-access-\w+|" + time.strftime("%FT[0-9:]+Z", time.gmtime()), "*", text)


def causes(answer):
    listed = answer.body.get("details", {}).get("causes", [])
    found = {steady(f"{cause.get('field')}: {cause.get('message')}") for cause in listed}
    return found or {f"{answer.code}: {answer.body.get('message')}"}


def differences(theirs, ours):
    """Triples of a class, what upstream says, and what we say."""
    accepted = [200 <= answer.code < 300 for answer in (theirs, ours)]
    if accepted == [True, False]:
        yield "refused", set(), causes(ours)
    elif accepted == [False, True]:
        yield "accepted", causes(theirs), set()
    elif all(accepted):
        stored = leaves(theirs.body), leaves(ours.body)
        zeros = {leaf for leaf in stored[0] ^ stored[1] if leaf.endswith(("=null", "={}", "=[]", '=""'))}
        yield "stored", stored[0] - zeros, stored[1] - zeros
        yield "zeros", stored[0] & zeros, stored[1] & zeros
        yield "warnings", set(theirs.warnings), set(ours.warnings)
    else:
        fields = [{cause.split(": ")[0] for cause in causes(answer)} for answer in (theirs, ours)]
        yield "wording" if fields[0] == fields[1] else "paths", causes(theirs), causes(ours)


class Mutator:
    def __init__(self, servers, out):
        self.servers, self.out, self.asked = servers, out, 0

    @functools.cache
    def fetch(self, path):
        return self.servers[0].send("GET", path).body

    def record(self, title, verb, path, value, answers):
        self.asked += 1
        for category, theirs, ours in differences(*answers):
            if theirs != ours:
                case = {"class": category, "sample": title, "verb": verb, "path": dotted(path), "value": value}
                case |= {"theirs": sorted(theirs - ours), "ours": sorted(ours - theirs)}
                print(json.dumps(case), file=self.out, flush=True)

    def both(self, method, url, body=None):
        return [server.send(method, url, body) for server in self.servers]

    def update(self, url, stored, path, value):
        """Puts to each server its own object, mutated."""
        return [server.send("PUT", url, replaced(own, path, value)) for server, own in zip(self.servers, stored)]

    def stored(self, url):
        time.sleep(0.2)  # The servers' own controllers write the status of some kinds.
        objects = [answer.body for answer in self.both("GET", url)]
        for own in objects:
            own["metadata"].pop("managedFields", None)
        return objects

    def selectable(self, title, url, sample):
        fields = {leaf.split("=")[0] for leaf in leaves(sample)} | {"metadata.namespace", "name", "source"}
        for field in sorted(field for field in fields if field.count(".") < 3):
            answers = self.both("GET", f"{url}?fieldSelector={field}%3Dnothing")
            self.record(title, "select", [field], "nothing", answers)

    def run(self, title, sample):
        version, kind = title.split()[:2]
        root = "/api/v1" if version == "v1" else f"/apis/{version}"
        resource = next(r for r in self.fetch(root)["resources"] if r["kind"] == kind and "/" not in r["name"])
        url = f"{root}{'/namespaces/default' * resource['namespaced']}/{resource['name']}"
        schemas = self.fetch(f"/openapi/v3{root}")["components"]["schemas"]
        schema = next(s for name, s in schemas.items() if name.endswith(f".{kind}"))
        only, create_only = tuple(sample.pop("only", [""])), sample.pop("createOnly", False)
        status = sample.pop("status", None)
        name = sample.setdefault("metadata", {}).setdefault("name", re.sub(r"\W", "-", title.lower())[-30:].strip("-"))
        sample |= {"apiVersion": version, "kind": kind}

        def cases(value, of_status):
            for path, new in mutations(schemas, schema, value):
                inner = dotted(path).partition("spec.template.spec.")[2]
                skipped = path[0] in ("apiVersion", "kind") or len(path) == 2 and path[1] in VOLATILE | {"namespace"}
                skipped = skipped or inner and not IN_TEMPLATES.match(inner)
                if not skipped and dotted(path).startswith(only) and (path[0] == "status") == of_status:
                    yield path, new

        def updates(verb, target):
            stored = self.stored(target)
            for path, new in cases(stored[0], verb == "status"):
                try:
                    answers = self.update(f"{target}?dryRun=All", stored, path, new)
                except (LookupError, AttributeError, TypeError):
                    continue  # Our object lacks the field or has null there, which the write before has recorded.
                self.record(title, verb, path, new, answers)
            if verb == "status":
                for path, new in [(("metadata", "labels"), {"x": "y"}), (("spec",), {})]:
                    self.record(title, verb, path, new, self.update(f"{target}?dryRun=All", stored, path, new))

        for path, new in [*cases(sample, False), *([(("status",), status)] if status else [])]:
            self.record(title, "create", path, new, self.both("POST", f"{url}?dryRun=All", replaced(sample, path, new)))
        created = self.both("POST", url, sample)
        self.record(title, "create", [], None, created)
        if not valid(title, created) or create_only:
            return
        updates("update", f"{url}/{name}")
        if status is not None:
            target = f"{url}/{name}/status"
            answers = self.update(target, self.stored(target), ["status"], status)
            self.record(title, "status", [], None, answers)
            if valid(title, answers):
                updates("status", target)
        self.selectable(title, url, created[0].body)


def valid(title, answers):
    refusals = [answer.body.get("message") for answer in answers if not 200 <= answer.code < 300]
    if refusals:
        print(f"{title}: the sample itself is refused: {refusals}")
    return not refusals


def main():
    parser = arguments(__doc__)
    parser.add_argument("--out", help="a file for the differences, as JSON lines")
    parser.add_argument("pattern", nargs="?", default="", help="a regular expression for the titles of samples")
    options = parser.parse_args()
    with running(options) as servers, open(options.out or options.dir / "differences.jsonl", "w+") as out:
        request = base64.b64encode((options.dir / "admin.csr").read_bytes()).decode()
        samples = yaml.safe_load(Path(__file__).with_name("samples.yaml").read_text().replace("$CSR", request))
        del samples["parts"]
        mutator = Mutator(servers, out)
        account = {"metadata": {"name": "default"}, "automountServiceAccountToken": False}
        mutator.both("POST", "/api/v1/namespaces/default/serviceaccounts", account)
        for title, sample in samples.items():
            if re.search(options.pattern, title):
                mutator.run(title, sample)
                print(f"{title}: {mutator.asked} comparisons so far", flush=True)
        out.seek(0)
        report(out)


if __name__ == "__main__":
    main()

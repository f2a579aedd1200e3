"""Walks every stored kind through every verb, and compares the answers with upstream's.

    walk.py --upstream BIN --dir DIR    records upstream's answers in walk.recorded
    walk.py --ours BIN --dir DIR        fails on every difference from them that walk.yaml gives no reason for
"""

import base64
import re
import sys
from pathlib import Path

import yaml

import recording
import wire
from compare import differences
from masks import NO_UID, steady, steady_bytes
from recording import merged
from servers import arguments, running

HERE = Path(__file__).parent
RECORDED = HERE / "walk.recorded"
PLAN = yaml.safe_load((HERE / "walk.yaml").read_text())
MERGE, APPLY = "application/merge-patch+json", "application/apply-patch+yaml"


def root(version):
    return "/api/v1" if version == "v1" else f"/apis/{version}"


def stored_kinds(server):
    """Discovery's entries by version and kind, each with whether it has a status."""
    groups, kinds = server.send("GET", "/apis").body["groups"], {}
    for version in ["v1", *(version["groupVersion"] for group in groups for version in group["versions"])]:
        resources = {resource["name"]: resource for resource in server.send("GET", root(version)).body["resources"]}
        for name, resource in resources.items():
            if "watch" in resource["verbs"]:
                more = {"version": version, "status": f"{name}/status" in resources}
                kinds[steady(version), resource["kind"]] = resource | more
    return kinds


class Walk:
    """The life of one sample. An answer is its code, the object as last answered, and what else it says."""

    def __init__(self, server, resource, sample):
        self.server, self.resource, self.answers, self.last, self.versions = server, resource, {}, {}, {}
        self.status, self.change, self.awaited = (sample.pop(key, {}) for key in ("status", "change", "awaited"))
        name = sample.get("metadata", {}).get("name", "w")
        self.head = {"apiVersion": resource["version"], "kind": resource["kind"], "metadata": {"name": name}}
        self.sample = merged(self.head, {key: sample[key] for key in sample if key not in ("only", "createOnly")})
        self.all = f"{root(resource['version'])}{'/namespaces/default' * resource['namespaced']}/{resource['name']}"
        self.one, self.selected = f"{self.all}/{name}", f"{self.all}?fieldSelector=metadata.name%3D{name}"

    def run(self, recorded):
        self.ask("dry-run create", "POST", f"{self.all}?dryRun=All", self.sample, manager="create")
        self.ask("create", "POST", self.all, self.sample)
        self.settle()
        first = self.ask("get", "GET", self.one)
        self.update()
        self.protobuf(recorded)
        self.patch()
        self.ask("list", "GET", self.selected)
        table = "application/json;as=Table;v=v1;g=meta.k8s.io"
        self.ask("table", "GET", f"{self.selected}&includeObject=None", accept=table)
        self.watch(first)
        self.delete("delete", self.one)
        self.ask("create by apply", "PATCH", f"{self.one}?fieldManager=apply", self.sample, APPLY)
        self.settle()
        self.delete("deletecollection", self.selected)
        return self.answers

    def ask(self, step, method, path, body=None, media_type="application/json", manager="", accept="application/json"):
        answer = self.server.send(method, path, body, media_type, {"User-Agent": manager or step, "Accept": accept})
        rest = steady(answer.body)
        if rest.get("kind") == self.head["kind"]:
            self.last, rest = rest, None
            self.versions.setdefault(step, answer.body)
        elif rest.get("items"):
            self.last = rest["items"].pop()
        self.note(step, answer.code, rest, warnings=sorted(answer.warnings))
        return answer.body

    def note(self, step, code, rest, warnings=()):
        self.answers[step] = {"code": code, "object": self.last, "rest": rest, "warnings": list(warnings)}

    def current(self):
        return self.server.send("GET", self.one).body

    def events(self, since, is_last):
        return self.server.watch(f"{self.selected}&watch=1&resourceVersion={version_of(since)}", is_last)

    def settle(self):
        """Waits for the condition that the server writes by itself."""

        def settled(value):
            return any(self.awaited.items() <= condition.items() for condition in conditions(value))

        if self.awaited and not settled(current := self.current()):
            self.events(current, lambda event: settled(event["object"]))

    def update(self):
        """An update must ignore the status, and one of the status the spec."""
        status = {"status": self.status} if self.resource["status"] else {}
        self.ask("update", "PUT", self.one, merged(labelled(self.current(), "u"), self.change | status))
        if status:
            current = self.current()
            new = merged(merged(current, self.sample), status)
            if self.awaited:  # Or the server would write its own again, at a time of its choosing.
                new = merged(new, {"status": {"conditions": conditions(current) + conditions(status)}})
            self.ask("status", "PUT", f"{self.one}/status", new)

    def protobuf(self, recorded):
        """Reads the object, then writes upstream's bytes of it: whatever is misread shows as a change."""
        current = self.current()
        uid = current["metadata"]["uid"]
        answer = self.server.send("GET", self.one, headers={"Accept": wire.MEDIA_TYPE})
        own = base64.b64encode(steady_bytes(answer.data.removeprefix(wire.MAGIC), uid)).decode()
        self.note("get protobuf", answer.code, own, answer.warnings)
        data = base64.b64decode((recorded or self.answers)["get protobuf"]["rest"]).replace(NO_UID, uid.encode())
        data = wire.replaced(data, wire.API_VERSION, self.head["apiVersion"].encode())
        data = wire.MAGIC + wire.replaced(data, wire.RESOURCE_VERSION, version_of(current).encode())
        for part in ["", "/status"][: 1 + self.resource["status"]]:
            self.ask(f"put protobuf{part}", "PUT", f"{self.one}{part}?dryRun=All", data, wire.MEDIA_TYPE)

    def patch(self):
        move = [{"op": "move", "from": "/metadata/labels/u", "path": "/metadata/labels/j"}]
        self.ask("json patch", "PATCH", self.one, move, "application/json-patch+json")
        merge = {"metadata": {"labels": {"j": None, "m": "1"}, "finalizers": ["a.io/m"]}}
        self.ask("merge patch", "PATCH", self.one, merge, MERGE)
        strategic = {"metadata": {"finalizers": ["a.io/s"]}}
        self.ask("strategic patch", "PATCH", self.one, strategic, "application/strategic-merge-patch+json")
        apply, applied = f"{self.one}?fieldManager=apply", labelled(self.head, "m", "2")
        self.ask("conflict", "PATCH", apply, applied, APPLY)
        self.ask("apply", "PATCH", f"{apply}&force=true", applied, APPLY)
        self.ask("release", "PATCH", self.one, {"metadata": {"finalizers": None}}, MERGE)
        self.ask("dry-run delete", "DELETE", f"{self.one}?dryRun=All")

    def watch(self, first):
        """Every event is noted by the step that was answered with the very same object."""

        def step_of(value):
            return next((step for step, body in self.versions.items() if body == value), steady(value))

        last = version_of(self.current())
        events = self.events(first, lambda event: version_of(event["object"]) == last)
        self.note("watch", 200, [[event["type"], step_of(event["object"])] for event in events])

    def delete(self, step, path):
        """Deletes, and does for the kubelet and the controllers what the object then waits for."""
        before = self.current()
        self.ask(step, "DELETE", path)
        if not self.awaited:
            self.note(f"after {step}", self.server.send("GET", self.one).code, None)
            self.server.send("DELETE", f"{self.one}?gracePeriodSeconds=0")
            self.server.send("PATCH", self.one, {"metadata": {"finalizers": None}}, MERGE)
            if self.head["kind"] == "Namespace":
                self.server.send("PUT", f"{self.one}/finalize", self.current() | {"spec": {}})
        self.events(before, lambda event: event["type"] == "DELETED")


def version_of(value):
    return value["metadata"].get("resourceVersion") or sys.exit(f"not a stored object: {value}")


def conditions(value):
    return value.get("status", {}).get("conditions") or []


def labelled(value, key, text="1"):
    return merged(value, {"metadata": {"labels": {key: text}}})


def walk_all(server, recorded):
    samples = merged(yaml.safe_load((HERE / "samples.yaml").read_text()), PLAN["samples"])
    kinds = stored_kinds(server)
    walked = {title: tuple(title.split()[:2]) for title in samples if not re.search(PLAN["left out"], title)}
    if odd := kinds.keys() ^ set(walked.values()):
        sys.exit(f"served but not walked, or the other way round: {sorted(odd)}")
    account = {"metadata": {"name": "default"}, "automountServiceAccountToken": False}
    server.send("POST", "/api/v1/namespaces/default/serviceaccounts", account)
    return {title: Walk(server, kinds[kind], samples[title]).run(recorded.get(title)) for title, kind in walked.items()}


def findings(recorded, walks):
    """Lines of `title, step: difference`, each for the first step that shows it."""
    found = {}
    for title in recorded | walks:
        theirs, ours = recorded.get(title, {}), walks.get(title, {})
        for step in theirs | ours:
            pair = [theirs.get(step), ours.get(step)]
            if step == "get protobuf" and all(pair):
                pair = [answer | {"rest": steady(wire.tree(base64.b64decode(answer["rest"])))} for answer in pair]
            for line in differences(*pair, ""):
                found.setdefault((title, line), f"{title}, {step}: {line}")
    return list(found.values())


def main():
    options = arguments(__doc__, required=()).parse_args()
    if bool(options.upstream) == bool(options.ours):
        sys.exit(__doc__)
    recorded = recording.read(RECORDED) if options.ours else {}
    with running(options) as (server,):
        walks = walk_all(server, recorded)
    if options.upstream:
        return recording.write(RECORDED, walks)
    found, excepted = findings(recorded, walks), PLAN["exceptions"]
    faults = [line[:600] for line in found if not any(re.search(pattern, line) for pattern in excepted)]
    faults += [f"no longer needed: {p}" for p in excepted if not any(re.search(p, line) for line in found)]
    print(*faults, f"{len(walks)} samples, {sum(map(len, walks.values()))} answers, {len(faults)} faults", sep="\n")
    sys.exit(bool(faults))


if __name__ == "__main__":
    main()

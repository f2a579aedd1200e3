"""Both servers on the same keys of one etcd: each must serve what the other has stored, and find nothing to change in it."""

import base64
import re
import sys

import yaml

from compare import differences
from recording import merged
from servers import arguments, running
from walk import HERE, MERGE, PLAN, Walk, stored_kinds, version_of

# docs/differences.md has the reasons.
INTENDED = r"Policy, by upstream: rewritten\.status\.|imagePullSecrets\[0\]\.name: "


def handed_over(writer, reader, resource, sample):
    """What is amiss when one makes a sample, and the other reads, rewrites and deletes it."""
    walk = Walk(writer, resource, dict(sample))
    if (made := writer.send("POST", walk.all, walk.sample)).code != 201:
        return [f"not created: {made.text}"]
    walk.settle()
    walk.update()
    for _ in range(5):  # Both servers write the status of some kinds, each in its own time.
        before, read = walk.current(), reader.send("GET", walk.one).body
        rewritten = reader.send("PUT", walk.one, read).body
        if version_of(before) == version_of(read) and rewritten.get("reason") != "Conflict":
            break
    found = differences(before, read, "read")
    # Upstream stores anew whatever is not in its own encoding.
    found += differences(*(merged(one, {"metadata": {"resourceVersion": ""}}) for one in (read, rewritten)), "rewritten")
    reader.send("PATCH", walk.one, {"metadata": {"finalizers": None}}, MERGE)
    reader.send("DELETE", f"{walk.one}?gracePeriodSeconds=0&propagationPolicy=Background")
    if resource["kind"] == "Namespace":
        reader.send("PUT", f"{walk.one}/finalize", walk.head)
    walk.events(before, lambda event: event["type"] == "DELETED")
    return found


def paged(both, path):
    """A list whose pages come from either in turn is the whole list."""
    names, token = [], ""
    while token is not None:
        page = both[len(names) % 2].send("GET", f"{path}?limit=1&continue={token}").body
        names += [item["metadata"]["name"] for item in page["items"]]
        token = page["metadata"].get("continue")
    return differences([item["metadata"]["name"] for item in both[0].send("GET", path).body["items"]], names, path)


def main():
    options = arguments(__doc__).parse_args()
    with running(options, ["--etcd-prefix=/both"], ["--etcd-prefix=/both"]) as both:
        request = base64.b64encode((options.dir / "admin.csr").read_bytes()).decode()
        samples = merged(yaml.safe_load((HERE / "samples.yaml").read_text().replace("$CSR", request)), PLAN["samples"])
        both[0].send("POST", "/api/v1/namespaces/default/serviceaccounts", {"metadata": {"name": "default"}})
        kinds, faults, count = stored_kinds(both[0]), [], 0
        for title, sample in samples.items():
            # Other versions than the stored one are made from it, which walk.py compares.
            if (resource := kinds.get(tuple(title.split()[:2]))) and not title.startswith("autoscaling/v1"):
                count += 1
                for pair, name in [(both, "upstream"), (both[::-1], "ours")]:
                    faults += [f"{title}, by {name}: {line[:400]}" for line in handed_over(*pair, resource, sample)]
        for within in ["", "/namespaces/kube-system"]:
            faults += paged(both, f"/apis/rbac.authorization.k8s.io/v1{within}/roles")
    faults = [line for line in faults if not re.search(INTENDED, line)]
    print(*faults, f"{count} samples both ways, {len(faults)} faults", sep="\n")
    sys.exit(bool(faults))


if __name__ == "__main__":
    main()

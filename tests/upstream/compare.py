"""Sends the same requests to upstream's kube-apiserver and to ours, and prints where the answers differ.

    compare.py --upstream BIN --ours BIN [--dir DIR] [TABLE ...]

Both keep their objects in one etcd, below prefixes of their own. A table is a file of this directory: Python that calls
`ask(what, method, path, body, media_type, headers)`. What differs by its nature (uids, times, addresses) is left out.
"""

import json
import re
from pathlib import Path

from servers import arguments, running

HERE = Path(__file__).parent
# What no two servers have in common, and descriptions, which are everybody's own words.
IGNORED = {
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "time",
    "clusterIP",
    "clusterIPs",
    "nodePort",
    "healthCheckNodePort",
    "lastTransitionTime",
    "lastPhaseTransitionTime",
    "renewTime",
    "serverAddress",
    "description",
}
HEADERS = ["warning", "content-type", "retry-after", "location", "allow"]


class Comparison:
    def __init__(self, servers):
        self.servers = servers
        self.asked = self.differing = 0

    def ask(self, what, method, path, body=None, media_type="application/json", headers=None):
        answers = [server.send(method, path, body, media_type, headers) for server in self.servers]
        (status, sent, text), (our_status, our_sent, our_text) = [(a.code, a.headers, a.text) for a in answers]
        found = [f"status: {status}, ours {our_status}"] if status != our_status else []
        headers = [(name, *(sorted(of.get_all(name, [])) for of in (sent, our_sent))) for name in HEADERS]
        found += [f"{name}: {theirs}, ours {ours}" for name, theirs, ours in headers if theirs != ours]
        try:
            theirs, ours = common(json.loads(text)), common(json.loads(our_text))
            if (status < 400) != (our_status < 400):
                # An object and a refusal have nothing to compare.
                found += [f"refusal: {(ours if status < 400 else theirs).get('message')}"]
            else:
                found += differences(theirs, ours, "")
        except ValueError:
            found += [f"body: {text[:300]!r}, ours {our_text[:300]!r}"] if text != our_text else []
        self.asked += 1
        if found:
            self.differing += 1
            print("\n    ".join([f"{what}: {method} {path}", *(line[:2000] for line in found[:12])]))


def common(value):
    if isinstance(value, dict):
        return {key: common(member) for key, member in value.items() if key not in IGNORED}
    if isinstance(value, list):
        # OpenShift's build of the API server adds this source to every ServiceAccount volume.
        return [common(item) for item in value if not is_source(item, "openshift-service-ca.crt")]
    if isinstance(value, str):
        value = re.sub(r"[0-9a-f]{8}-[0-9a-f-]{27}", "UID", value)
        return re.sub(r"kube-api-access-\w+", "kube-api-access", value)
    return value


def is_source(item, config_map):
    return isinstance(item, dict) and item.keys() == {"configMap"} and item["configMap"].get("name") == config_map


def differences(theirs, ours, path):
    if isinstance(theirs, dict) and isinstance(ours, dict):
        found = []
        for key in sorted({*theirs, *ours}):
            if key not in ours:
                found.append(f"{path}.{key}: {json.dumps(theirs[key])}, ours has none")
            elif key not in theirs:
                found.append(f"{path}.{key}: none, ours {json.dumps(ours[key])}")
            else:
                found += differences(theirs[key], ours[key], f"{path}.{key}")
        return found
    if isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        pairs = enumerate(zip(theirs, ours))
        return [line for at, (a, b) in pairs for line in differences(a, b, f"{path}[{at}]")]
    return [] if theirs == ours else [f"{path}: {json.dumps(theirs)}, ours {json.dumps(ours)}"]


def main():
    parser = arguments(__doc__)
    parser.add_argument("tables", nargs="*", help="names of tables; all by default")
    options = parser.parse_args()
    with running(options) as servers:
        comparison = Comparison(servers)
        tables = [HERE / "tables" / f"{name}.py" for name in options.tables] or sorted((HERE / "tables").glob("*.py"))
        for table in tables:
            exec(compile(table.read_text(), table, "exec"), {"ask": comparison.ask})
        print(f"{comparison.asked} requests, {comparison.differing} answered otherwise")


if __name__ == "__main__":
    main()

"""What is encrypted by one server is read by the other; and the roles that both begin with."""

import base64
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import grpc

import servers

NAMES = ["aesgcm", "aescbc", "secretbox", "kms"]
# One kind for each provider, and something of it.
KINDS = ["secrets", "configmaps", "serviceaccounts", "limitranges"]


def plugin(socket):
    """KMS v2, with a key that reverses; all of its fields are short."""

    def message(*fields):
        return b"".join(bytes([tag << 3 | 2, len(field)]) + field for tag, field in enumerate(fields, 1))

    def turned(asked):
        return asked[2 : 2 + asked[1]][::-1]

    calls = {
        "Status": lambda asked, _: message(b"v2", b"ok", b"key"),
        "Encrypt": lambda asked, _: message(turned(asked), b"key"),
        "Decrypt": lambda asked, _: message(turned(asked)),
    }
    calls = {name: grpc.unary_unary_rpc_method_handler(call) for name, call in calls.items()}
    server = grpc.server(ThreadPoolExecutor(2), [grpc.method_handlers_generic_handler("v2.KeyManagementService", calls)])
    server.add_insecure_port(f"unix://{socket}")
    server.start()
    return server


def configuration(socket):
    keys = {"keys": [{"name": "k", "secret": base64.b64encode(bytes(range(32))).decode()}]}
    kms = {"apiVersion": "v2", "name": "p", "endpoint": f"unix://{socket}"}
    rules = [{"resources": [kind], "providers": [{name: kms if name == "kms" else keys}]} for name, kind in zip(NAMES, KINDS)]
    return {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": rules}


def encryption(options, both):
    """A value is bound to its key in the store, so both must have the same prefix."""
    for writer, reader, name in [(*both, "by-upstream"), (*reversed(both), "by-ours")]:
        for provider, kind in zip(NAMES, KINDS):
            path = f"/api/v1/namespaces/default/{kind}"
            writer.send("POST", path, {"metadata": {"name": name, "annotations": {"word": "sesame"}}})
            get = ["etcdctl", f"--endpoints=127.0.0.1:{options.port + 2}", "get", f"/both/{kind}/default/{name}"]
            stored = subprocess.run(get, capture_output=True, check=True).stdout
            is_sealed = f"k8s:enc:{provider}:".encode() in stored and b"sesame" not in stored
            yield f"{provider} {name}", is_sealed and "sesame" in reader.send("GET", f"{path}/{name}").text


def grants(server):
    """Of every role that is not made of others."""
    found = set()
    for role in server.send("GET", "/apis/rbac.authorization.k8s.io/v1/clusterroles").body["items"]:
        for rule in [] if "aggregationRule" in role else role.get("rules") or []:
            targets = [f"{group}/{resource}" for group in rule.get("apiGroups", []) for resource in rule["resources"]]
            targets = [" ".join([target, *sorted(rule.get("resourceNames", []))]) for target in targets + rule.get("nonResourceURLs", [])]
            found |= {(role["metadata"]["name"], target, verb) for target in targets for verb in rule["verbs"]}
    return found


def show(title, differing):
    verbs = {}
    for role, target, verb in sorted(differing):
        verbs.setdefault((role, target), []).append(verb)
    for (role, target), all_of_them in verbs.items():
        print(f"{title}: {role} {target} {','.join(all_of_them)}")


def main():
    options = servers.arguments(__doc__).parse_args()
    with servers.running(options) as both:
        theirs, ours = map(grants, both)
    show("only upstream's", theirs - ours)
    show("only ours", ours - theirs)
    print(f"{len(theirs & ours)} grants are alike")

    socket, file = options.dir.resolve() / "kms.sock", options.dir.resolve() / "encryption.json"
    file.write_text(json.dumps(configuration(socket)))
    kms, shared = plugin(socket), ["--etcd-prefix=/both", f"--encryption-provider-config={file}"]
    with servers.running(options, shared, shared) as both:
        results = dict(encryption(options, both))
    kms.stop(None)
    for what, is_read in results.items():
        print(f"{what}: {'read by the other' if is_read else 'FAILED'}")
    raise SystemExit(not all(results.values()))


if __name__ == "__main__":
    main()

"""The images of upstream's conformance suite, under its names: what was built of its sources, Debian's tools, busybox."""

import argparse
import hashlib
import io
import json
import os
import subprocess
import tarfile

BUSYBOX = os.environ.get("COXSWAIN_BUSYBOX", "/bin/busybox")
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}.get(os.uname().machine, os.uname().machine)
PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
E2E = "gcr.io/kubernetes-e2e-test-images/"
TOOLS = {
    "usr/bin/curl": "/usr/bin/curl",
    "usr/bin/dig": "/usr/bin/dig",
    "usr/bin/nc": "/usr/bin/nc.openbsd",
    "bin/nc": "/usr/bin/nc.openbsd",
    "bin/bash": "/usr/bin/bash",
    "usr/bin/iperf": "/usr/bin/iperf",
    "usr/bin/getent": "/usr/bin/getent",
}


def read(path):
    with open(os.path.realpath(path), "rb") as file:
        return file.read()


def layer(entries):
    """A tar of {path: (kind, mode, data)}, with the directories above."""
    made, out = set(), io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as archive:

        def add(path, kind, mode, data):
            if kind == tarfile.DIRTYPE and path in made:
                return
            made.add(path)
            item = tarfile.TarInfo(path)
            item.type, item.mode = kind, mode
            if kind == tarfile.SYMTYPE:
                item.linkname = data
            item.size = len(data) if kind == tarfile.REGTYPE else 0
            archive.addfile(item, io.BytesIO(data) if item.size else None)

        for path, (kind, mode, data) in entries.items():
            parts = path.split("/")[:-1]
            for depth in range(1, len(parts) + 1):
                add("/".join(parts[:depth]), tarfile.DIRTYPE, 0o755, None)
            add(path, kind, mode, data)
    return out.getvalue()


def file(path, mode=0o755):
    return (tarfile.REGTYPE, mode, read(path))


def text(words):
    return (tarfile.REGTYPE, 0o644, words.encode())


def userland():
    """busybox, and what programs expect to find."""
    entries = {
        path: (tarfile.DIRTYPE, mode, None)
        for path, mode in [("tmp", 0o1777), ("var", 0o755), ("var/tmp", 0o1777), ("uploads", 0o777), ("root", 0o700)]
    }
    entries["bin/busybox"] = file(BUSYBOX)
    for path in subprocess.check_output([BUSYBOX, "--list-full"], text=True).split():
        if path != "bin/busybox":
            entries[path] = (tarfile.SYMTYPE, 0o777, "/bin/busybox")
    entries["etc/passwd"] = text("root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/home:/bin/false\n")
    entries["etc/group"] = text("root:x:0:\nnogroup:x:65534:\n")
    entries["etc/nsswitch.conf"] = text("hosts: files dns\n")
    return entries


def with_tools(entries, tools):
    """Debian's programs with their libraries, in place of busybox's."""
    for path, program in tools.items():
        entries[path] = file(program)
        for word in subprocess.check_output(["ldd", program], text=True).split():
            if word.startswith("/"):
                entries.setdefault(word[1:], file(word))
    # busybox's shell would take its own programs.
    entries["bin/sh"] = (tarfile.SYMTYPE, 0o777, "/bin/bash")
    return entries


def write(out, name, layers, **config):
    """An OCI archive that containerd imports under this name."""
    blobs = {}

    def blob(data, kind):
        digest = hashlib.sha256(data).hexdigest()
        blobs[digest] = data
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(data)}

    layers = [blob(data, "layer.v1.tar") for data in layers]
    root = {"type": "layers", "diff_ids": [layer["digest"] for layer in layers]}
    image = {"architecture": ARCHITECTURE, "os": "linux", "config": {"Env": [PATH], **config}, "rootfs": root}
    manifest = {"schemaVersion": 2, "config": blob(json.dumps(image).encode(), "config.v1+json"), "layers": layers}
    listed = blob(json.dumps(manifest).encode(), "manifest.v1+json")
    listed["annotations"] = {"io.containerd.image.name": name}
    files = {"oci-layout": b'{"imageLayoutVersion":"1.0.0"}'}
    files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": [listed]}).encode()
    files.update({f"blobs/sha256/{digest}": data for digest, data in blobs.items()})
    with tarfile.open(os.path.join(out, name.replace("/", "_").replace(":", "_") + ".tar"), "w") as archive:
        for path, data in files.items():
            item = tarfile.TarInfo(path)
            item.size = len(data)
            archive.addfile(item, io.BytesIO(data))


def main():
    parser = argparse.ArgumentParser()
    for flag in ["--built", "--pause", "--out"]:
        parser.add_argument(flag, required=True)
    args = parser.parse_args()
    os.makedirs(args.out, exist_ok=True)
    sources = os.path.join(args.built, "go/src/k8s.io/kubernetes/test/images")
    built = lambda name, mode=0o755: file(os.path.join(args.built, name), mode)
    image = lambda name, layers, **config: write(args.out, name, layers, **config)
    plain, tools = layer(userland()), layer(with_tools(userland(), TOOLS))
    porter = {name: file(f"{sources}/agnhost/porter/{name}", 0o644) for name in ["localhost.crt", "localhost.key"]}
    agnhost = layer({"agnhost": built("agnhost"), "agnhost-2": (tarfile.SYMTYPE, 0o777, "agnhost"), **porter})
    for name in ["k8s.gcr.io/e2e-test-images/agnhost:2.21", "gcr.io/k8s-authenticated-test/agnhost:2.6"]:
        image(name, [tools, agnhost], Entrypoint=["/agnhost"], Cmd=["pause"])
    image("docker.io/library/busybox:1.29", [plain], Cmd=["sh"])
    image("k8s.gcr.io/pause:3.2", [layer({"pause": file(args.pause)})], Entrypoint=["/pause"])
    image(E2E + "jessie-dnsutils:1.0", [tools], Cmd=["sh"])
    image(E2E + "nonroot:1.0", [plain], Cmd=["sh"], User="1234")
    image(E2E + "nonewprivs:1.0", [plain, layer({"usr/local/bin/nnp": built("nnp", 0o4755)})], Cmd=["nnp"])
    sample = layer({"sample-apiserver": built("sample-apiserver")})
    image(E2E + "sample-apiserver:1.17", [plain, sample], Entrypoint=["/sample-apiserver"])
    for name in ["nautilus", "kitten"]:
        pages = {page: file(f"{sources}/{name}/html/{page}", 0o644) for page in [f"{name}.jpg", "data.json"]}
        image(f"{E2E}{name}:1.0", [tools, agnhost, layer(pages)], Entrypoint=["/agnhost"], Cmd=["test-webserver"])
    served = {"httpd": ("usr/local/apache2/htdocs", ["2.4.38", "2.4.39"]), "nginx": ("usr/share/nginx/html", ["1.14", "1.15"])}
    for name, (folder, tags) in served.items():
        page = layer({f"{folder}/index.html": text("<html><body><h1>It works!</h1></body></html>\n")})
        for tag in tags:
            image(f"docker.io/library/{name}:{tag}-alpine", [plain, page], Cmd=["httpd", "-f", "-p", "80", "-h", f"/{folder}"])
    etcd = layer(with_tools(userland(), {"usr/local/bin/etcd": "/usr/bin/etcd"}))
    image("k8s.gcr.io/etcd:3.4.13-0", [etcd], Cmd=["/usr/local/bin/etcd"])


if __name__ == "__main__":
    main()

"""Stand-ins for the v1.36 suite's images, made from the suite directory's programs and the host's tools."""

import hashlib
import json
import shutil
import subprocess
import tarfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from images import ARCHITECTURE, BUSYBOX, PATH, file, layer, text

Entry = tuple[bytes, int, bytes | str | None]
Files = dict[str, Entry]
MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json"
NGINX = "/opt/coxswain-nginx/usr/sbin/nginx"
NGINX_CONF = """user nobody; pid /tmp/nginx.pid; error_log stderr; events {}
http { access_log /dev/stdout; server { listen 80; root /usr/share/nginx/html; } }
"""
# Images that hold one program, which has the image's name in the suite directory.
SINGLE_PROGRAMS = (
    "sample-apiserver", "regression-issue-74839", "sample-device-plugin", "csi-provisioner", "csi-attacher",
    "csi-resizer", "csi-snapshotter", "csi-node-driver-registrar", "livenessprobe", "snapshot-controller",
)  # fmt: skip


@dataclass(frozen=True)
class Image:
    layers: list[dict[str, Any]]
    config: dict[str, Any]


def link(target: str) -> Entry:
    return (tarfile.SYMTYPE, 0o777, target)


def directory(mode: int = 0o755) -> Entry:
    return (tarfile.DIRTYPE, mode, None)


def program(path: str, source: str | Path, mode: int = 0o755) -> Files:
    """A program of the host with its shared libraries."""
    found = shutil.which(source)
    if not found:
        raise RuntimeError(f"the stand-in images need the program {source}")
    libraries = subprocess.run(["ldd", found], capture_output=True, text=True).stdout.split()
    # The image has no ld.so.cache, so libraries from other directories go where the loader looks by default.
    return {path: file(found, mode)} | {
        word[1:] if word.startswith(("/lib", "/usr/lib")) else f"usr/lib/{Path(word).name}": file(word)
        for word in libraries
        if word.startswith("/")
    }


def tools(*names: str) -> Files:
    return {path: entry for name in names for path, entry in program(f"bin/{name}", name).items()}


def base_files() -> Files:
    files = {"tmp": directory(0o1777), "var/tmp": directory(0o1777), "root": directory(0o700), "home": directory()}
    files |= {"sbin": link("bin"), "usr/bin": link("../bin"), "usr/sbin": link("../bin")}
    files |= {f"bin/{name}": link("busybox") for name in subprocess.check_output([BUSYBOX, "--list"]).decode().split()}
    files["bin/busybox"] = file(BUSYBOX)
    files["etc/passwd"] = text("root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/home:/bin/false\n")
    files["etc/group"] = text("root:x:0:\nnobody:x:65534:\n")
    files["etc/nsswitch.conf"] = text("hosts: files dns\n")
    # Debian's busybox lacks some applets, its `wget -T` crashes, and its shell drops variables such as `data-1`.
    files |= tools("bash", "wget", "printenv", "ipcs", "ipcmk", "mountpoint", "nohup", "flock", "pgrep", "pkill")
    # Specs that expect a failure rely on a single attempt, as in busybox.
    files["etc/wgetrc"] = text("tries = 1\n")
    return files | program("bin/nc", "nc.openbsd") | {"bin/sh": link("bash")}


def agnhost_files(suite: Path) -> Files:
    request = "openssl req -x509 -newkey rsa:2048 -nodes -keyout - -subj /CN=localhost -addext"
    pem = subprocess.run([*request.split(), "subjectAltName=IP:127.0.0.1,IP:::1"], capture_output=True, check=True)
    key, marker, certificate = pem.stdout.decode().partition("-----BEGIN CERTIFICATE")
    files = program("agnhost", suite / "agnhost") | {
        "agnhost-2": link("agnhost"),
        "uploads": directory(),
        "mnt": directory(),
        "run": directory(),
        "var/run": link("../run"),
        "usr/local/bin/iperf": link("/bin/iperf"),
        "localhost.key": text(key),
        "localhost.crt": text(marker + certificate),
        # The image volume spec looks for the name of the real base image.
        "etc/os-release": text('NAME="Stand-in for Alpine Linux"\n'),
        "etc/passwd": text("root:x:0:0::/root:/bin/sh\nuser-defined-in-image:x:1000:1000::/home:/bin/sh\n"),
        "etc/group": text(
            "root:x:0:\nuser-defined-in-image:x:1000:\ngroup-defined-in-image:x:50000:user-defined-in-image\n"
        ),
    }
    return files | (program("coredns", suite / "coredns") if (suite / "coredns").exists() else {})


class StandIns:
    """The images by the last part of their repository name. Their blobs are files in `blobs`, named by digest."""

    def __init__(self, suite: Path, pause: Path, blobs: Path) -> None:
        self.blobs = blobs
        self.images: dict[str, Image] = {}
        self.add("pause", None, {"pause": file(pause)}, Entrypoint=["/pause"], User="65535:65535")
        self.add("busybox", None, base_files(), Cmd=["sh"])
        self.add("ipc-utils", "busybox", {}, Cmd=["sh"])
        self.add("nonroot", "busybox", {}, Cmd=["sh"], User="1234")
        self.add("distroless-iptables", "busybox", tools("conntrack"), Cmd=["sh"])
        self.add("etcd", "busybox", program("usr/local/bin/etcd", "etcd"), Cmd=["etcd"])
        network = tools("dig", "nslookup", "getent", "curl", "ip", "ss", "iperf", "nsenter")
        self.add("glibc-dns-testing", "busybox", network | tools("dd"), Cmd=["sh"])
        agnhost = agnhost_files(suite) | self.private_registry_files()
        self.add("agnhost", "glibc-dns-testing", agnhost, Entrypoint=["/agnhost"], Cmd=["pause"])
        for name in ("kitten", "nautilus"):
            page = {"data.json": text(json.dumps({"image": f"{name}.jpg"}))}
            self.add(name, "agnhost", page, Entrypoint=["/agnhost"], Cmd=["test-webserver"])
        nginx = program("bin/nginx", NGINX) | {"var/lib/nginx": directory(), "etc/nginx/nginx.conf": text(NGINX_CONF)}
        nginx["usr/share/nginx/html/index.html"] = text("<h1>Welcome to nginx!</h1>\n")
        self.add("nginx", "busybox", nginx, Cmd=["nginx", "-g", "daemon off;"])
        self.add_optional(suite)
        # Specs compare the messages of busybox's own /bin/sh. Those that need bash find `sh` through PATH.
        self.add("busybox", "busybox", {"bin/sh": link("busybox"), "usr/local/bin/sh": link("/bin/bash")}, Cmd=["sh"])

    def add_optional(self, suite: Path) -> None:
        for name in SINGLE_PROGRAMS:
            if (suite / name).exists():
                self.add(name, "busybox", program(name, suite / name), Entrypoint=[f"/{name}"])
        if (suite / "nonewprivs").exists():
            self.add("nonewprivs", "busybox", program("bin/nnp", suite / "nonewprivs", 0o6755), Cmd=["nnp"])
        if (suite / "hostpathplugin").exists():
            files = program("hostpathplugin", suite / "hostpathplugin")
            files |= tools("losetup", "mount", "umount", "findmnt", "fallocate", "tar", "cp", "dd")
            self.add("hostpathplugin", "busybox", files, Entrypoint=["/hostpathplugin"])
        if (suite / "resource-consumer").exists() and (suite / "consume-cpu").exists():
            files = program("consumer", suite / "resource-consumer") | tools("stress")
            files |= program("consume-cpu/consume-cpu", suite / "consume-cpu")
            self.add("resource-consumer", "busybox", files, Entrypoint=["/consumer"])

    def add(self, name: str, parent: str | None, files: Files, **config: Any) -> None:
        own = [self.store(layer(files), "layer.v1.tar")] if files else []
        self.images[name] = Image((self.images[parent].layers if parent else []) + own, config)

    def store(self, data: bytes, kind: str) -> dict[str, Any]:
        path = self.blobs / f"sha256:{hashlib.sha256(data).hexdigest()}"
        if not path.exists():
            path.write_bytes(data)
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": path.name, "size": len(data)}

    def manifest(self, name: str, tag: str) -> str:
        """Returns the digest of a manifest. Each tag has its own image ID, as specs that update an image expect."""
        image = self.images[name]
        config = {
            "architecture": ARCHITECTURE,
            "os": "linux",
            "config": {"Env": [PATH], "Labels": {"stand-in": f"{name}:{tag}"}, **image.config},
            "rootfs": {"type": "layers", "diff_ids": [each["digest"] for each in image.layers]},
        }
        stored = self.store(json.dumps(config).encode(), "config.v1+json")
        manifest = {"schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": stored, "layers": image.layers}
        return str(self.store(json.dumps(manifest).encode(), "manifest.v1+json")["digest"])

    def private_registry_files(self) -> Files:
        """The image pause:testing, which `agnhost fake-registry-server` serves."""
        top = self.manifest("pause", "testing")
        manifest = json.loads((self.blobs / top).read_bytes())
        blobs = [("blobs", blob["digest"]) for blob in [manifest["config"], *manifest["layers"]]]
        files = {"var/registry/pause/manifests/testing": text(top)}
        for kind, digest in [("manifests", top), *blobs]:
            value = digest.removeprefix("sha256:")
            files[f"var/registry/pause/{kind}/sha256/{value[:2]}/{value}/data"] = file(self.blobs / digest, 0o644)
        return files

"""Builds the image nginx:debian from Debian's nginx program and a static busybox.

nginx_image.py NGINX BUSYBOX DIR [MEGABYTES...]
Writes the OCI layout DIR/oci, and the `docker save` archive DIR/docker.tar. Each size adds a layer of random bytes.
"""

import hashlib
import io
import json
import os
import platform
import re
import subprocess
import sys
import tarfile
from pathlib import Path

CONFIGURATION = b"""daemon off;
user root;
events {}
http { access_log /dev/stdout; server { listen 80; return 200 "Welcome to nginx!\\n"; } }
"""

nginx, busybox, out = map(Path, sys.argv[1:4])


def archive(entries):
    """Bytes are a file, a string is the target of a link, and None is a directory."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for name, content in entries.items():
            info = tarfile.TarInfo(name.lstrip("/"))
            info.mode = 0o755
            if isinstance(content, bytes):
                info.size = len(content)
                tar.addfile(info, io.BytesIO(content))
            else:
                info.type, info.linkname = (tarfile.SYMTYPE, content) if content else (tarfile.DIRTYPE, "")
                tar.addfile(info)
    return packed.getvalue()


def encode(value):
    return json.dumps(value).encode()


def blob(kind, data):
    digest = hashlib.sha256(data).hexdigest()
    (out / "oci/blobs/sha256" / digest).write_bytes(data)
    return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(data)}


libraries = re.findall(r"/\S+", subprocess.check_output(["ldd", nginx], text=True))
applets = subprocess.check_output([busybox, "--list"], text=True).split()
layer = archive(
    dict.fromkeys(["run", "tmp", "var/lib/nginx", "var/log/nginx"])
    | {library: Path(library).read_bytes() for library in libraries}
    | {f"bin/{applet}": "busybox" for applet in applets}
    | {"bin/busybox": busybox.read_bytes(), "bin/nginx": nginx.read_bytes(), "etc/nginx/nginx.conf": CONFIGURATION}
    | {"etc/passwd": b"root:x:0:0::/:/bin/sh\n", "etc/group": b"root:x:0:\n"}
)
(out / "oci/blobs/sha256").mkdir(parents=True)
contents = [layer, *(archive({"random": os.urandom(int(size) * 1_000_000)}) for size in sys.argv[4:])]
layers = [blob("layer.v1.tar", content) for content in contents]
config = encode(
    {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "os": "linux",
        "config": {"Cmd": ["nginx"], "Env": ["PATH=/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [each["digest"] for each in layers]},
    }
)
manifest = encode({"schemaVersion": 2, "config": blob("config.v1+json", config), "layers": layers})
(out / "oci/index.json").write_bytes(encode({"schemaVersion": 2, "manifests": [blob("manifest.v1+json", manifest)]}))
(out / "oci/oci-layout").write_bytes(encode({"imageLayoutVersion": "1.0.0"}))
files = {f"{number}/layer.tar": content for number, content in enumerate(contents, 1)}
saved = encode([{"Config": "config.json", "Layers": list(files), "RepoTags": ["nginx:debian"]}])
(out / "docker.tar").write_bytes(archive(files | {"config.json": config, "manifest.json": saved}))

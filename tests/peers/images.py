"""A registry on loopback, with images that no node has seen."""

import hashlib
import io
import json
import os
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import measure

PORT = 5002
LAYOUT = Path("oci")


def read_blob(descriptor: dict) -> dict:
    return json.loads(LAYOUT.joinpath("blobs", *descriptor["digest"].split(":")).read_bytes())


def write_blob(like: dict, data: bytes) -> dict:
    digest = hashlib.sha256(data).hexdigest()
    (LAYOUT / "blobs/sha256" / digest).write_bytes(data)
    return like | {"digest": f"sha256:{digest}", "size": len(data)}


@contextmanager
def served(megabytes: int) -> Iterator[str]:
    """Serves the benchmark's image with one more layer of random bytes, and yields its name."""
    layer, entry = io.BytesIO(), tarfile.TarInfo("random")
    entry.size = megabytes * 1_000_000
    with tarfile.open(fileobj=layer, mode="w") as tar:
        tar.addfile(entry, io.BytesIO(os.urandom(entry.size)))
    original = (LAYOUT / "index.json").read_text()
    (descriptor,) = json.loads(original)["manifests"]
    manifest = read_blob(descriptor)
    config = read_blob(manifest["config"])
    manifest["layers"].append(write_blob(manifest["layers"][0], layer.getvalue()))
    config["rootfs"]["diff_ids"].append(manifest["layers"][-1]["digest"])
    manifest["config"] = write_blob(manifest["config"], json.dumps(config).encode())
    index = {"manifests": [write_blob(descriptor, json.dumps(manifest).encode())]}
    (LAYOUT / "index.json").write_text(json.dumps(index))
    with measure.daemon(sys.executable, Path(__file__).parent.parent / "local/registry.py", LAYOUT, str(PORT)):
        measure.wait_until(lambda: measure.listens(PORT))
        yield f"localhost:{PORT}/random:{megabytes}"
    (LAYOUT / "index.json").write_text(original)

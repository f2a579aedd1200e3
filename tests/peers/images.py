"""A registry on loopback, with images that no node has seen."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import measure

PORT = 5002
SCRIPTS = Path(__file__).parent.parent / "local"
NGINX = "/opt/coxswain-nginx/usr/sbin/nginx"


@contextmanager
def served(megabytes: int) -> Iterator[str]:
    """Serves the benchmark's image with one more layer of random bytes, and yields its name."""
    with TemporaryDirectory(dir=".") as out:
        arguments = [NGINX, os.environ["COXSWAIN_BUSYBOX"], out, str(megabytes)]
        subprocess.run([sys.executable, SCRIPTS / "nginx_image.py", *arguments], check=True)
        with measure.daemon(sys.executable, SCRIPTS / "registry.py", f"{out}/oci", str(PORT)):
            measure.wait_until(lambda: measure.listens(PORT))
            yield f"localhost:{PORT}/random:{megabytes}"

"""A registry on loopback that serves the one image of an OCI layout under every name.

It ignores the host in a request, so it also stands in for an HTTP proxy.

registry.py LAYOUT PORT [USER:PASSWORD]
"""

import base64
import json
import re
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

layout, port, *credentials = sys.argv[1:]
accepted = [f"Basic {base64.b64encode(pair.encode()).decode()}" for pair in credentials]


class Registry(BaseHTTPRequestHandler):
    def do_GET(self):
        if accepted and self.headers["Authorization"] not in accepted:
            return self.reply(401, {"WWW-Authenticate": 'Basic realm="test"'}, b"")
        (manifest,) = json.loads(Path(layout, "index.json").read_text())["manifests"]
        (digest,) = re.findall("sha256:[0-9a-f]{64}", self.path) or [manifest["digest"]]
        body = Path(layout, "blobs", *digest.split(":")).read_bytes()
        return self.reply(200, {"Content-Type": manifest["mediaType"], "Docker-Content-Digest": digest}, body)

    do_HEAD = do_GET

    def reply(self, status, headers, body):
        self.send_response(status)
        for name, value in (headers | {"Content-Length": len(body)}).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)


ThreadingHTTPServer(("127.0.0.1", int(port)), Registry).serve_forever()

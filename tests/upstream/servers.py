"""Starts etcd, upstream's kube-apiserver and ours, and talks to each of the two over one connection."""

import argparse
import contextlib
import http.client
import json
import ssl
import subprocess
import sys
import time
from collections import namedtuple
from pathlib import Path

# The minor version of both servers.
MINOR = "36"


class Answer(namedtuple("Answer", "code headers data")):
    @property
    def text(self):
        return self.data.decode()

    @property
    def body(self):
        return json.loads(self.text) if self.text.startswith("{") else {"message": self.text}

    @property
    def warnings(self):
        return self.headers.get_all("warning", [])


class Server:
    def __init__(self, directory, port, pid):
        self.pid = pid
        context = ssl.create_default_context(cafile=directory / "ca.crt")
        context.load_cert_chain(directory / "admin.crt", directory / "admin.key")
        self.connect = lambda: http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=30)
        self.connection = self.connect()

    def send(self, method, path, body=None, media_type="application/json", headers=None):
        """The answer, with code 0 if the connection broke."""
        headers = {"Accept": "application/json", "User-Agent": "compare/1", **(headers or {})}
        if body is not None:
            headers["Content-Type"] = media_type
            body = body if isinstance(body, (str, bytes)) else json.dumps(body, separators=",:")  # As Go writes it.
        try:
            self.connection.request(method, path, body, headers)
            answer = self.connection.getresponse()
            return Answer(answer.status, answer.headers, answer.read())
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            return Answer(0, http.client.HTTPMessage(), repr(error).encode())

    def watch(self, path, is_last):
        """The events up to the one that `is_last`, over a connection of their own."""
        events = []
        with contextlib.closing(self.connect()) as connection, contextlib.suppress(TimeoutError):
            connection.request("GET", path)
            for line in connection.getresponse():
                events.append(json.loads(line))
                if is_last(events[-1]):
                    return events
        sys.exit(f"{path}: the awaited event did not come after {events[-1:]}")

    def ready(self, name):
        for _ in range(120):
            if all(self.send("GET", path).code == 200 for path in ["/readyz", "/api/v1/namespaces/default"]):
                return self
            time.sleep(0.5)
        sys.exit(f"{name} is not ready: see {name}.log")


def arguments(description, required=("upstream", "ours")):
    """A parser of what `running` needs."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--upstream", required="upstream" in required, type=Path, help="upstream's kube-apiserver")
    parser.add_argument("--ours", required="ours" in required, type=Path, help="Coxswain's kube-apiserver")
    parser.add_argument("--dir", required=True, type=Path, help="an empty directory for data, certificates and logs")
    parser.add_argument("--port", default=24443, type=int, help="the first of four ports")
    parser.add_argument("--ranges", default="10.96.0.0/16", help="--service-cluster-ip-range of both")
    return parser


@contextlib.contextmanager
def running(options, upstream_flags=(), our_flags=()):
    """The servers that `options` name, upstream first."""
    options.dir.mkdir(parents=True, exist_ok=True)
    certificates(options.dir)
    with contextlib.ExitStack() as stack:
        pids = {}
        for name, command in commands(options, upstream_flags, our_flags).items():
            log = stack.enter_context(open(options.dir / f"{name}.log", "w"))
            process = stack.enter_context(subprocess.Popen(command, cwd=options.dir, stdout=log, stderr=log))
            stack.callback(process.kill)
            pids[name] = process.pid
        ports = {"upstream": options.port, "ours": options.port + 1}
        servers = [Server(options.dir, port, pids[name]).ready(name) for name, port in ports.items() if name in pids]
        if options.upstream and (minor := servers[0].send("GET", "/version").body.get("emulationMinor")) != MINOR:
            print(f"warning: {options.upstream} is Kubernetes 1.{minor}, not 1.{MINOR}; that hides faults", file=sys.stderr)
        yield servers


def run(line, **options):
    subprocess.run(line, shell=True, check=True, stderr=subprocess.DEVNULL, **options)


def certificates(directory):
    """An authority, a server, an administrator, and the key of service accounts."""
    new = "openssl req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
    run(f"{new} -x509 -keyout ca.key -out ca.crt -subj /CN=ca -days 9 -addext keyUsage=keyCertSign", cwd=directory)
    (directory / "san").write_text("subjectAltName=IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth")
    for name, subject in [("server", "/CN=server"), ("admin", "/O=system:masters/CN=admin")]:
        run(f"{new} -keyout {name}.key -out {name}.csr -subj {subject}", cwd=directory)
        signs = "openssl x509 -req -CA ca.crt -CAkey ca.key -CAcreateserial -days 9 -extfile san"
        run(f"{signs} -in {name}.csr -out {name}.crt", cwd=directory)
    key = "openssl ecparam -name prime256v1 -genkey -noout | openssl pkcs8 -topk8 -nocrypt -out sa.key"
    run(f"{key} && openssl ec -in sa.key -pubout -out sa.pub", cwd=directory)


def commands(options, upstream_flags, our_flags):
    url, peer = (f"http://127.0.0.1:{options.port + at}" for at in (2, 3))
    etcd = ["etcd", "--data-dir=etcd", f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    etcd += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}"]
    flags = [
        f"--etcd-servers={url}",
        "--bind-address=127.0.0.1",
        "--client-ca-file=ca.crt",
        "--tls-cert-file=server.crt",
        "--tls-private-key-file=server.key",
        "--service-account-issuer=https://kubernetes.default.svc",
        "--service-account-key-file=sa.pub",
        "--service-account-signing-key-file=sa.key",
        "--authorization-mode=RBAC",
        "--allow-privileged=true",
        f"--service-cluster-ip-range={options.ranges}",
        "--kubelet-client-certificate=admin.crt",
        "--kubelet-client-key=admin.key",
        f"--advertise-address={'fd77::1' if ':' in options.ranges.split(',')[0] else '10.77.0.1'}",
    ]
    upstream = [f"--secure-port={options.port}", "--etcd-prefix=/upstream", *flags]
    upstream += ["--cert-dir=upstream", *upstream_flags]
    ours = [f"--secure-port={options.port + 1}", "--etcd-prefix=/ours", *flags, *our_flags]
    servers = [("upstream", options.upstream, upstream), ("ours", options.ours, ours)]
    return {"etcd": etcd} | {name: [binary.resolve(), *own] for name, binary, own in servers if binary}

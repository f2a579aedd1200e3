"""The images and manifests: PostgreSQL, the deny-all pods, and the probes that try to reach them."""

import json
import subprocess
from collections.abc import Sequence
from pathlib import Path

from images import BUSYBOX, file, text
from stand_ins import StandIns, directory, link, program

POSTGRES = Path("/usr/lib/postgresql/15")
# The namespace of the database that has a limited volume.
LIMITED = "limited"
# Like the usual PostgreSQL images, this creates a new database if the volume is empty.
DATABASE = f"""set -e
if [ ! -d /volume/data ]; then
    rm -rf /volume/new /wal/log
    [ ! -d /wal ] || wal=--waldir=/wal/log
    {POSTGRES}/bin/initdb --no-locale --no-sync --data-checksums --auth trust --wal-segsize 1 $wal /volume/new
    echo 'host all all all trust' >>/volume/new/pg_hba.conf
    echo 'create table ledger (id bigint primary key, pad text)' | {POSTGRES}/bin/postgres --single -D /volume/new
    mv /volume/new /volume/data
fi
chmod 700 /volume/data
exec {POSTGRES}/bin/postgres -D /volume/data -h '*' -k /tmp -B 16MB -c jit=off -c "cluster_name=$1/$(hostname)"
"""
# Addresses and results go through the shared directory, so probing continues without an API server. Servers answer
# with their role, because another pod may have taken over an address.
PROBE = """trap exit TERM
nc -ll -p 8080 -e echo "$1 $NODE" &
hostname -i >"/probes/$1-$NODE.address"
while :; do
    [ "$1" = denied ] || for file in /probes/*.address; do
        read -r address <"$file"
        nc -w 1 "$address" 8080 >>"/probes/$NODE.reached" 2>/dev/null &
    done
    sleep 2 & wait $!
done
"""


class Images(StandIns):
    def __init__(self, pause: Path, blobs: Path) -> None:
        self.blobs, self.images = blobs, {}
        blobs.mkdir()
        self.add("pause", None, {"pause": file(pause)}, Entrypoint=["/pause"])
        files = {f"bin/{name}": link("busybox") for name in subprocess.getoutput(f"{BUSYBOX} --list").split()}
        files |= {"bin/busybox": file(BUSYBOX), "tmp": directory(0o1777), "probe": text(PROBE)}
        self.add("probe", None, files, Entrypoint=["sh", "/probe"])
        files = {"database": text(DATABASE), "etc/passwd": text("postgres:x:999:999::/tmp:/bin/sh\n")}
        for path in (POSTGRES / "bin/postgres", POSTGRES / "bin/initdb"):
            files |= program(str(path)[1:], path)
        data = [POSTGRES / f"lib/{name}.so" for name in ("plpgsql", "dict_snowball", "amcheck")]
        data.append(Path("/usr/share/zoneinfo/UTC"))
        data += Path("/usr/share/postgresql", POSTGRES.name).rglob("*")
        files |= {str(path)[1:]: file(path) for path in data if path.is_file() and "man" not in path.parts}
        self.add("postgres", "probe", files, Entrypoint=["sh", "/database"], User="999:999", StopSignal="SIGINT")


def namespace(name: str) -> str:
    return f"---\napiVersion: v1\nkind: Namespace\nmetadata: {{name: {name}}}\n"


def database(name: str, hosts: Sequence[str], first_port: int, replicas: int) -> str:
    """A StatefulSet with at most one independent database on each host, and a node port for each replica."""
    storage_class, size = ("local-limited", "256Mi") if name == LIMITED else ("null", "1Gi")
    services = "".join(
        f"""---
apiVersion: v1
kind: Service
metadata: {{name: db-{i}, namespace: {name}}}
spec:
  type: NodePort
  selector: {{statefulset.kubernetes.io/pod-name: db-{i}}}
  ports: [{{port: 5432, nodePort: {first_port + i}}}]
"""
        for i in range(replicas)
    )
    return f"""{namespace(name)}{services}---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{name: db, namespace: {name}}}
spec:
  replicas: {replicas}
  podManagementPolicy: Parallel
  selector: {{matchLabels: {{app: db}}}}
  template:
    metadata: {{labels: {{app: db}}}}
    spec:
      securityContext: {{fsGroup: 999}}
      tolerations:
      - {{key: node-role.kubernetes.io/control-plane, operator: Exists}}
      - {{key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 15}}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions: [{{key: kubernetes.io/hostname, operator: In, values: {json.dumps(hosts)}}}]
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {{topologyKey: kubernetes.io/hostname, labelSelector: {{matchLabels: {{app: db}}}}}}
      containers:
      - name: postgres
        image: coxswain.test/postgres:15
        args: [{name}]
        resources: {{requests: {{cpu: 200m}}}}
        readinessProbe: {{tcpSocket: {{port: 5432}}, periodSeconds: 5, timeoutSeconds: 5}}
        # A slow stop exposes a replacement that starts too early.
        lifecycle: {{preStop: {{exec: {{command: [sleep, '5']}}}}}}
        volumeMounts: [{{name: data, mountPath: /volume}}]
  volumeClaimTemplates:
  - metadata: {{name: data}}
    spec:
      accessModes: [ReadWriteOnce]
      storageClassName: {storage_class}
      resources: {{requests: {{storage: {size}}}}}
"""


def split_database(name: str, storage_class: str, size: str, port: int) -> str:
    """One database with its tables and its write-ahead log on two volumes, which must be restored from one moment."""
    claims = "".join(
        f"""
  - metadata: {{name: {claim}}}
    spec:
      accessModes: [ReadWriteOnce]
      storageClassName: {storage_class}
      resources: {{requests: {{storage: {size}}}}}"""
        for claim in ("data", "wal")
    )
    return f"""{namespace(name)}---
apiVersion: v1
kind: Service
metadata: {{name: db, namespace: {name}}}
spec: {{type: NodePort, selector: {{app: db}}, ports: [{{port: 5432, nodePort: {port}}}]}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{name: db, namespace: {name}}}
spec:
  selector: {{matchLabels: {{app: db}}}}
  template:
    metadata: {{labels: {{app: db}}}}
    spec:
      securityContext: {{fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}}
      containers:
      - name: postgres
        image: coxswain.test/postgres:15
        args: [{name}]
        readinessProbe: {{tcpSocket: {{port: 5432}}, periodSeconds: 1}}
        # One probe that fails because of a pause would restart the container.
        livenessProbe: {{exec: {{command: ['true']}}, periodSeconds: 1, timeoutSeconds: 2, failureThreshold: 1}}
        volumeMounts: [{{name: data, mountPath: /volume}}, {{name: wal, mountPath: /wal}}]
  volumeClaimTemplates:{claims}
"""


DENY_ALL = f"""{namespace("denied")}---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{name: deny-all, namespace: denied}}
spec: {{podSelector: {{}}, policyTypes: [Ingress, Egress]}}
"""


def probes(role: str) -> str:
    """A server on every host. The readiness probe shows that it listens even if no pod can reach it."""
    return f"""{namespace(role)}---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{name: {role}, namespace: {role}}}
spec:
  selector: {{matchLabels: {{app: probe}}}}
  template:
    metadata: {{labels: {{app: probe}}}}
    spec:
      priorityClassName: system-node-critical
      tolerations: [{{operator: Exists}}]
      volumes: [{{name: probes, hostPath: {{path: /mnt/shared/probes}}}}]
      containers:
      - name: probe
        image: coxswain.test/probe:1
        args: [{role}]
        env: [{{name: NODE, valueFrom: {{fieldRef: {{fieldPath: spec.nodeName}}}}}}]
        resources: {{requests: {{cpu: 50m}}}}
        readinessProbe: {{tcpSocket: {{port: 8080}}, periodSeconds: 10, timeoutSeconds: 5}}
        volumeMounts: [{{name: probes, mountPath: /probes}}]
"""

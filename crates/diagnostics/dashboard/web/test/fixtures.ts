import type { Inventory, KubeObject, Pod } from "../src/model/types.ts";

export const CREATED = "2026-01-01T00:00:00Z";
export const READY = { phase: "Running", conditions: [{ type: "Ready", status: "True" }] };
export const CRASHING = {
  phase: "Running",
  containerStatuses: [{ name: "app", state: { waiting: { reason: "CrashLoopBackOff" } } }],
};

export function object<T extends KubeObject>(
  kind: string,
  name: string,
  fields: object = {},
  metadata: object = {},
): T {
  const apiVersion = { Deployment: "apps/v1", Job: "batch/v1", Ingress: "networking.k8s.io/v1" }[kind] ?? "v1";
  return {
    apiVersion,
    kind,
    ...fields,
    metadata: { name, uid: name, namespace: "shop", creationTimestamp: CREATED, ...metadata },
  } as T;
}

export const ownedBy = (kind: string, name: string) => ({
  ownerReferences: [{ apiVersion: "apps/v1", kind, name, uid: name, controller: true }],
});

export const web = (replicas: number, readyReplicas: number) =>
  object("Deployment", "web", {
    spec: { replicas, template: { metadata: { labels: { app: "web" } } } },
    status: { readyReplicas },
  });

export function webPod(name: string, status: object, spec: object = {}): Pod {
  return object(
    "Pod",
    name,
    { status, spec: { containers: [], ...spec } },
    { ...ownedBy("ReplicaSet", "web-abc"), labels: { app: "web", "pod-template-hash": "abc" } },
  );
}

export const inventory = (parts: Partial<Inventory>): Inventory => ({
  nodes: [],
  workloads: [],
  pods: [],
  services: [],
  ingresses: [],
  pvcs: [],
  ...parts,
});

/** Returns a seeded generator of integers below a bound. */
export function random(seed: number) {
  return (bound: number) => (seed = (seed * 48271) % 2147483647) % bound;
}

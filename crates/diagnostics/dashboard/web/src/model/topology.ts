import { healthOf, type Health } from "./health.ts";
import { groupBy, refKey, refOf, serviceMatcher, workloadOf } from "./objects.ts";
import { referencesOf } from "./references.ts";
import { sortBy } from "./table.ts";
import { SEVERITY } from "./tone.ts";
import type { Inventory, KubeObject, Ref, Workload } from "./types.ts";

export const COLUMNS = { ingress: 0, service: 1, workload: 2, pod: 3, infrastructure: 4 };

export interface Vertex extends Health {
  id: string;
  ref: Ref;
  column: number;
  parents: Set<Vertex>;
  children: Set<Vertex>;
}

class Graph {
  readonly vertices = new Map<string, Vertex>();

  add(ref: Ref, column: number, health: Health): Vertex {
    const id = refKey(ref);
    const vertex = this.vertices.get(id) ?? { ...health, id, ref, column, parents: new Set(), children: new Set() };
    this.vertices.set(id, vertex);
    return vertex;
  }

  addObject(object: KubeObject, column: number): Vertex {
    return this.add(refOf(object), column, healthOf(object));
  }
}

function link(parent: Vertex, child: Vertex) {
  parent.children.add(child);
  child.parents.add(parent);
}

const UNKNOWN: Health = { tone: "neutral", label: "" };

/** Links the objects. A reference is marked "Not found" only if its kind is not in `unlistedKinds`. */
export function buildTopology(inventory: Inventory, unlistedKinds: string[]): Vertex[] {
  const graph = new Graph();
  const referenced = (ref: Ref, column: number) =>
    graph.add(ref, column, unlistedKinds.includes(ref.kind) ? UNKNOWN : { tone: "error", label: "Not found" });
  for (const object of [...inventory.nodes, ...inventory.pvcs]) graph.addObject(object, COLUMNS.infrastructure);

  const backends = inventory.workloads.map((workload: Workload) => ({
    vertex: graph.addObject(workload, COLUMNS.workload),
    labels: workload.spec?.template?.metadata?.labels,
    ready: false,
  }));
  for (const pod of inventory.pods) {
    const vertex = graph.addObject(pod, COLUMNS.pod);
    const ownerRef = workloadOf(pod);
    const owner = ownerRef && graph.add(ownerRef, COLUMNS.workload, UNKNOWN);
    if (owner?.column === COLUMNS.workload) link(owner, vertex);
    backends.push({ vertex: owner ?? vertex, labels: pod.metadata.labels, ready: vertex.tone === "ok" });
    for (const ref of referencesOf(pod)) {
      if (ref.kind === "Node" || ref.kind === "PersistentVolumeClaim")
        link(vertex, referenced(ref, COLUMNS.infrastructure));
    }
  }

  const byNamespace = groupBy(backends, ({ vertex }) => vertex.ref.namespace ?? "");
  for (const service of inventory.services) {
    const selects = serviceMatcher(service);
    const selected = byNamespace.get(service.metadata.namespace ?? "")?.filter(({ labels }) => selects?.(labels)) ?? [];
    const serving = selected.some(({ ready }) => ready);
    const health: Health =
      selects && !serving && !unlistedKinds.includes("Pod")
        ? { tone: "warning", label: "No endpoints" }
        : { tone: serving ? "ok" : "neutral", label: service.spec?.type ?? "" };
    const vertex = graph.add(refOf(service), COLUMNS.service, health);
    for (const backend of selected) link(vertex, backend.vertex);
  }

  for (const ingress of inventory.ingresses) {
    const vertex = graph.add(refOf(ingress), COLUMNS.ingress, {
      tone: "neutral",
      label: ingress.spec?.rules?.[0]?.host ?? "",
    });
    for (const ref of referencesOf(ingress)) {
      if (ref.kind === "Service") link(vertex, referenced(ref, COLUMNS.service));
    }
  }
  const used = [...graph.vertices.values()].filter(({ ref, parents }) => ref.kind !== "Node" || parents.size > 0);
  return sortBy(used, ({ id }) => id);
}

/** Returns the given vertices with their ancestors and descendants. */
export function related(start: Vertex[]): Set<Vertex> {
  const walk = (direction: "parents" | "children") => {
    const found = new Set(start);
    for (const vertex of found) for (const next of vertex[direction]) found.add(next);
    return found;
  };
  return new Set([...walk("parents"), ...walk("children")]);
}

export const worstFirst = (vertices: Vertex[]) => sortBy(vertices, ({ tone, id }) => `${SEVERITY[tone]}${id}`);

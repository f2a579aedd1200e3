import assert from "node:assert/strict";
import { test } from "node:test";
import { layOut, MAX_PODS_PER_WORKLOAD, MAX_ROWS } from "../src/model/layout.ts";
import { buildTopology, related } from "../src/model/topology.ts";
import type { Pod } from "../src/model/types.ts";
import { CRASHING, inventory, object, READY, web, webPod } from "./fixtures.ts";

const graph = buildTopology(
  inventory({
    ingresses: [object("Ingress", "in", { spec: { defaultBackend: { service: { name: "svc" } } } })],
    services: ["svc", "svc2"].map((name) => object("Service", name, { spec: { selector: { app: "web" } } })),
    workloads: [web(2, 2)],
    pods: [
      webPod("a", READY, { nodeName: "n1", volumes: [{ persistentVolumeClaim: { claimName: "data" } }] }),
      webPod("b", READY),
    ],
  }),
  ["Node"],
);
const named = (name: string) => graph.filter(({ ref }) => ref.name === name);

test("links run from the Ingress to nodes and PVCs", () => {
  const edges = graph.flatMap((from) => [...from.children].map((to) => `${from.ref.name}>${to.ref.name}`));
  assert.deepEqual(edges.sort(), ["a>data", "a>n1", "in>svc", "svc2>web", "svc>web", "web>a", "web>b"]);
  assert.deepEqual([...related(named("b"))].map(({ ref }) => ref.name).sort(), ["b", "in", "svc", "svc2", "web"]);
});

test("only kinds that could be listed are marked as missing", () => {
  assert.equal(named("data")[0]?.label, "Not found");
  assert.equal(named("n1")[0]?.tone, "neutral");
});

test("vertices do not overlap", () => {
  const rows = layOut(graph);
  assert.equal(rows.size, graph.length);
  for (const [a, rowA] of rows)
    for (const [b, rowB] of rows) assert.ok(a === b || a.column !== b.column || Math.abs(rowA - rowB) >= 1);
});

test("the picture is bounded and keeps unhealthy pods", () => {
  const shown = (pods: Pod[]) =>
    [...layOut(buildTopology(inventory({ pods }), [])).keys()].filter(({ ref }) => ref.kind === "Pod");
  const names = Array.from({ length: 200 }, (_, index) => `p${index}`);
  const replicas = shown([...names.map((name) => webPod(name, READY)), webPod("z", CRASHING)]);
  assert.equal(replicas.length, MAX_PODS_PER_WORKLOAD);
  assert.equal(replicas[0]?.ref.name, "z");
  assert.equal(shown(names.map((name) => object("Pod", name))).length, MAX_ROWS);
});

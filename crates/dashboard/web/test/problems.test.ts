import assert from "node:assert/strict";
import { test } from "node:test";
import { findProblems } from "../src/model/problems";
import type { Inventory, Service } from "../src/model/types";
import { CRASHING, CREATED, inventory, object, READY, web, webPod } from "./fixtures";

const problems = (parts: Partial<Inventory>, ageSeconds = 600) =>
  findProblems(inventory(parts), Date.parse(CREATED) + ageSeconds * 1000).map(
    ({ ref, label, pods }) => `${ref.name}: ${label} ${pods}`,
  );

test("healthy, finished and replaced pods are not problems", () => {
  assert.deepEqual(
    problems({
      workloads: [web(1, 1)],
      pods: [
        webPod("a", READY),
        webPod("b", { phase: "Succeeded" }),
        webPod("c", { phase: "Failed", reason: "Evicted" }),
      ],
    }),
    [],
  );
});

test("pods are grouped under their workload, and errors come first", () => {
  const pods = [webPod("a", CRASHING), webPod("b", { phase: "Pending" })];
  assert.deepEqual(
    problems({
      workloads: [web(2, 0)],
      pods,
      pvcs: [object("PersistentVolumeClaim", "data", { status: { phase: "Pending" } })],
      nodes: [object("Node", "n1")],
    }),
    ["n1: NotReady 0", "web: CrashLoopBackOff 2", "data: Pending 0"],
  );
});

test("a starting pod gets a grace period, but a crash does not", () => {
  assert.deepEqual(problems({ pods: [webPod("a", { phase: "Pending" }), webPod("b", CRASHING)] }, 5), [
    "b: CrashLoopBackOff 0",
  ]);
});

test("a Service is reported if it selects nothing in its own namespace", () => {
  const service = (namespace: string) =>
    object<Service>("Service", namespace, { spec: { selector: { app: "web" } } }, { namespace });
  assert.deepEqual(
    problems({ workloads: [web(0, 0)], services: [service("shop"), service("other"), object("Service", "manual")] }),
    ["other: No endpoints 0"],
  );
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { findProblems } from "../src/model/problems";
import type { Inventory, Service } from "../src/model/types";
import { CRASHING, CREATED, inventory, object, ownedBy, READY, web, webPod } from "./fixtures";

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
  const pods = [
    webPod("a", CRASHING),
    webPod("b", { phase: "Pending" }, { volumes: [{ persistentVolumeClaim: { claimName: "data" } }] }),
  ];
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

test("a CronJob's failure is reported until a later run succeeds", () => {
  const run = (type: string, minute: number) =>
    object(
      "Job",
      `run-${minute}`,
      { status: { conditions: [{ type, status: "True" }] } },
      { ...ownedBy("CronJob", "backup"), creationTimestamp: `2026-01-01T00:0${minute}:00Z` },
    );
  assert.deepEqual(problems({ workloads: [run("Failed", 1), run("Complete", 2), run("Failed", 3)] }), [
    "run-3: Failed 0",
  ]);
});

test("a stuck namespace is reported, and an unused Pending PVC is not", () => {
  assert.deepEqual(
    problems({
      namespaces: [object("Namespace", "old", {}, { deletionTimestamp: CREATED })],
      pvcs: [object("PersistentVolumeClaim", "data", { status: { phase: "Pending" } })],
    }),
    ["old: Terminating 0"],
  );
});

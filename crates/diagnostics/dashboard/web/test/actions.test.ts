import assert from "node:assert/strict";
import { test } from "node:test";
import { planDrain } from "../src/model/drain.ts";
import { revisionsOf, rollbackPatch } from "../src/model/rollback.ts";
import type { Pod } from "../src/model/types.ts";
import { object, ownedBy, READY, web, webPod } from "./fixtures.ts";

test("a drain skips DaemonSet and static pods, and needs consent to lose a pod or its data", () => {
  const pods: Pod[] = [
    webPod("managed", READY),
    object("Pod", "finished", { status: { phase: "Succeeded" } }),
    object("Pod", "daemon", {}, ownedBy("DaemonSet", "agent")),
    object("Pod", "static", {}, { annotations: { "kubernetes.io/config.mirror": "" } }),
    object("Pod", "bare"),
    webPod("cache", READY, { volumes: [{ emptyDir: {} }] }),
  ];
  const plan = (unmanaged: boolean, emptyDir: boolean) =>
    planDrain(pods, { unmanaged, emptyDir })
      .map(({ action }) => action)
      .join(" ");
  assert.equal(plan(false, false), "evict evict skip skip blocked blocked");
  assert.equal(plan(true, false), "evict evict skip skip evict blocked");
  assert.equal(plan(false, true), "evict evict skip skip blocked evict");
});

test("a Deployment rolls back to its own ReplicaSet's template without the hash", () => {
  const template = { metadata: { labels: { app: "web", "pod-template-hash": "abc" } } };
  const set = (revision: string, owner: string) =>
    object(
      "ReplicaSet",
      revision,
      { spec: { template } },
      { ...ownedBy("Deployment", owner), annotations: { "deployment.kubernetes.io/revision": revision } },
    );
  const revisions = revisionsOf(web(1, 1), [set("9", "web"), set("10", "web"), set("11", "other")]);
  assert.deepEqual(
    revisions.map(({ number }) => number),
    [10, 9],
  );
  const previous = revisions[1];
  assert.ok(previous);
  assert.deepEqual(rollbackPatch(web(1, 1), previous).spec.template, {
    $patch: "replace",
    metadata: { labels: { app: "web" } },
  });
  assert.throws(() => rollbackPatch({ ...web(1, 1), spec: { paused: true } }, previous), /paused/);
});

test("other workloads take their revisions from ControllerRevisions", () => {
  const template = { metadata: { labels: { app: "db" } } };
  const stored = object(
    "ControllerRevision",
    "db-1",
    { revision: 4, data: { spec: { template: { ...template, $patch: "replace" } } } },
    ownedBy("StatefulSet", "db"),
  );
  const [revision] = revisionsOf(object("StatefulSet", "db"), [stored]);
  assert.deepEqual([revision?.number, revision?.template], [4, template]);
});

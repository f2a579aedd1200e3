import assert from "node:assert/strict";
import { test } from "node:test";
import { drainSummary, localPvcs, planDrain, type LocalPvcs } from "../src/model/drain.ts";
import { revisionsOf, rollbackPatch, rollbackTarget } from "../src/model/rollback.ts";
import { autoscalersOf, reactionTo } from "../src/model/scale.ts";
import type { Autoscaler, KubeNode, Pod, Pv } from "../src/model/types.ts";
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
    planDrain(pods, { unmanaged, emptyDir, localVolumes: false }, [])
      .map(({ action }) => action)
      .join(" ");
  assert.equal(plan(false, false), "evict evict skip skip blocked blocked");
  assert.equal(plan(true, false), "evict evict skip skip evict blocked");
  assert.equal(plan(false, true), "evict evict skip skip blocked evict");
});

test("a volume is local if no other node can mount it", () => {
  const node = (name: string, zone: string) => object<KubeNode>("Node", name, {}, { labels: { zone, host: name } });
  const pv = (name: string, spec: object, phase = "Bound") =>
    object<Pv>("PersistentVolume", name, {
      spec: { ...spec, claimRef: { namespace: "shop", name } },
      status: { phase },
    });
  const on = (key: string, value: string, operator = "In", part = "matchExpressions") => ({
    nodeAffinity: { required: { nodeSelectorTerms: [{ [part]: [{ key, operator, values: [value] }] }] } },
  });
  const pvs = [
    pv("field", on("metadata.name", "a", "In", "matchFields")),
    pv("label", on("host", "a")),
    pv("path", { hostPath: { path: "/data" } }),
    pv("zonal", on("zone", "east")),
    pv("east", on("zone", "west", "NotIn")),
    pv("network", { nfs: {} }),
    pv("released", on("host", "a"), "Released"),
  ];
  const local = (zone: string) => localPvcs("a", pvs, [node("a", "east"), node("b", zone)]).join(" ");
  assert.equal(local("east"), "shop/field shop/label shop/path");
  assert.equal(local("west"), "shop/field shop/label shop/path shop/zonal shop/east");
});

test("a drain needs consent to stop a pod with a local volume, and then says so", () => {
  const pods = ["db", "shared"].map((claimName) =>
    webPod(claimName, READY, { volumes: [{ persistentVolumeClaim: { claimName } }] }),
  );
  const plan = (localVolumes: boolean, local: LocalPvcs) =>
    planDrain(pods, { unmanaged: true, emptyDir: true, localVolumes }, local);
  const actions = (...args: Parameters<typeof plan>) => plan(...args).map(({ action }) => action);
  assert.deepEqual(actions(false, ["shop/db", "bank/shared"]), ["blocked", "evict"]);
  assert.deepEqual(actions(true, ["shop/db"]), ["stop", "evict"]);
  assert.deepEqual(actions(false, "unknown"), ["blocked", "blocked"]);
  assert.equal(drainSummary("a", plan(true, [])), "Drained a");
  assert.match(drainSummary("a", plan(true, ["shop/db"])), /^Evicted .* 1 pod with a local volume/);
});

test("scaling takes the workload's own autoscaler into account", () => {
  const hpa = (scaleTargetRef: object, minReplicas = 2) =>
    object<Autoscaler>("HorizontalPodAutoscaler", "a", { spec: { scaleTargetRef, minReplicas, maxReplicas: 4 } });
  const target = { apiVersion: "apps/v1", kind: "Deployment", name: "web" };
  const others = [{ name: "db" }, { kind: "StatefulSet" }, { apiVersion: "example.com/v1" }];
  const own = hpa(target);
  assert.deepEqual(autoscalersOf(web(1, 1), [own, ...others.map((other) => hpa({ ...target, ...other }))]), [own]);
  assert.deepEqual(
    [0, 1, 2, 4, 5].map((replicas) => reactionTo(replicas, own)),
    ["pauses", "reverts", "adjusts", "adjusts", "reverts"],
  );
  assert.equal(reactionTo(0, hpa(target, 0)), "adjusts");
});

test("the chosen revision stays the target until it is current or deleted", () => {
  const target = (...uids: string[]) =>
    rollbackTarget(
      uids.map((uid, index) => ({ uid, number: uids.length - index, template: {} })),
      "a",
    )?.uid;
  assert.deepEqual([target("b", "a"), target("c", "b", "a")], ["a", "a"]);
  assert.deepEqual([target("a", "b"), target("c", "b")], [undefined, undefined]);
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

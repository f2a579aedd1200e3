import assert from "node:assert/strict";
import { test } from "node:test";
import { editable, LAST_APPLIED, mergeEdits, updateBody } from "../src/model/edit.ts";
import { needsVolume, restorable, restoreCommand } from "../src/model/restore.ts";

test("changes to different fields and list items are both kept", () => {
  const result = mergeEdits(
    { replicas: 1, old: true, containers: [{ name: "app", image: "v1" }] },
    { replicas: 1n, containers: [{ name: "app", image: "v2" }], labels: { a: "1" } },
    { replicas: 3, old: true, containers: [{ name: "proxy" }, { name: "app", image: "v1" }], labels: { b: "2" } },
  );
  assert.deepEqual(result, {
    merged: { replicas: 3, containers: [{ name: "proxy" }, { name: "app", image: "v2" }], labels: { a: "1", b: "2" } },
    overlaps: [],
  });
});

test("overlapping changes keep the user's value and are reported", () => {
  const mine = { spec: { a: 2, args: ["x"], kept: 2 } };
  assert.deepEqual(
    mergeEdits({ spec: { a: 1, args: [], kept: 1, gone: 1 } }, mine, { spec: { a: 3, args: ["y"], gone: 2 } }),
    { merged: mine, overlaps: ["spec.a", "spec.args", "spec.kept", "spec.gone"] },
  );
});

test("an update keeps the status and is conditional on the latest version", () => {
  const latest = { metadata: { name: "a", resourceVersion: "7", generation: 2 }, status: { ready: 1 } };
  assert.deepEqual(editable(latest), { metadata: { name: "a" } });
  assert.deepEqual(updateBody({ metadata: { name: "a", resourceVersion: "1" } }, latest), {
    metadata: { name: "a", resourceVersion: "7" },
    status: { ready: 1 },
  });
});

test("kubectl's last-applied annotation is hidden and preserved", () => {
  const latest = { metadata: { resourceVersion: "7", annotations: { [LAST_APPLIED]: "{}" } } };
  assert.deepEqual(editable(latest), { metadata: {} });
  assert.deepEqual(updateBody(editable(latest), latest).metadata, latest.metadata);
});

test("only a deleted Job loses its owner and generated selector when restored", () => {
  const job = (metadata: object, spec: object) => ({ apiVersion: "batch/v1", kind: "Job", metadata, spec });
  const version = job({ ownerReferences: [{}], labels: { "controller-uid": "1", app: "a" } }, { selector: {} });
  assert.deepEqual(restorable(version), job({ labels: { app: "a" } }, {}));
  assert.deepEqual(restorable(version, version), version);
});

test("a deleted namespace or bound PVC is restored by a command", () => {
  const claim = (spec: object) => ({ apiVersion: "v1", kind: "PersistentVolumeClaim", spec });
  assert.deepEqual([claim({ volumeName: "pv" }), claim({})].map(needsVolume), [true, false]);
  assert.equal(restoreCommand("namespaces", "", "shop"), "restore-namespace shop");
  assert.equal(restoreCommand("persistentvolumeclaims", "shop", "data"), "restore-namespace shop --pvc data");
  assert.equal(restoreCommand("configmaps", "shop", "data"), undefined);
  assert.equal(restoreCommand("namespaces", "", "a; b"), undefined);
});

test("restoring never brings back an earlier owner", () => {
  const version = { metadata: { ownerReferences: [{ uid: "gone" }] }, data: "old" };
  for (const metadata of [{}, { ownerReferences: [{ uid: "new" }], finalizers: ["example.com/protect"] }]) {
    assert.deepEqual(restorable(version, { metadata, data: "new" }), { metadata, data: "old" });
  }
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { subjectOf } from "../src/model/subject.ts";
import { podStatusTone } from "../src/model/tone.ts";

test("a running pod is green only if it is ready", () => {
  const columns = ["Name", "Ready", "Status", "Readiness Gates"].map((name) => ({ name }));
  const tone = (...cells: string[]) => podStatusTone({ columns, cells: ["web", ...cells] });
  assert.equal(tone("2/2", "Running", ""), "ok");
  assert.equal(tone("1/2", "Running", ""), "warning");
  assert.equal(tone("1/1", "Running", "0/1"), "warning");
  assert.equal(tone("0/1", "CrashLoopBackOff", ""), "error");
  assert.equal(tone("0/1", "Completed", ""), "neutral");
});

test("a cause is listed under the object that has it", () => {
  const subject = (...kinds: string[]) => {
    const path = kinds.map((kind) => ({ apiVersion: "v1", kind, namespace: "n", name: "a" }));
    const object = path.at(-1);
    assert.ok(object);
    return subjectOf({ object, path }).kind;
  };
  assert.equal(subject("Deployment", "ReplicaSet", "Pod"), "Deployment");
  assert.equal(subject("Ingress", "Service", "Pod"), "Pod");
  assert.equal(subject("Deployment", "ReplicaSet", "Pod", "Service", "Pod"), "Pod");
  assert.equal(subject("Deployment", "ReplicaSet", "Pod", "Node"), "Node");
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { forwardablePorts } from "../src/model/actions.ts";
import { allocated } from "../src/model/allocation.ts";
import { binds } from "../src/model/rbac.ts";
import type { Service } from "../src/model/types.ts";
import { object, READY, webPod } from "./fixtures.ts";

test("a node's allocation counts sidecars, init containers, overhead and pod-level resources", () => {
  const cpu = (cpu: string, restartPolicy?: string) => ({ restartPolicy, resources: { requests: { cpu } } });
  const requested = (spec: object, status: object = READY) =>
    allocated([webPod("a", status, { containers: [cpu("1"), cpu("500m")], ...spec })], "requests", "cpu");
  assert.equal(requested({}, { phase: "Succeeded" }), 0);
  assert.equal(requested({ initContainers: [cpu("2"), cpu("1", "Always")] }), 2.5);
  assert.equal(requested({ initContainers: [cpu("1", "Always"), cpu("2")] }), 3);
  assert.equal(requested({ ...cpu("4"), overhead: { cpu: "250m" } }), 4.25);
  assert.equal(allocated([webPod("a", READY, { overhead: { cpu: "1" } })], "limits", "cpu"), 0);
});

test("a Service's named and numbered TCP ports resolve to the pod's", () => {
  const pod = webPod("a", READY, { containers: [{ ports: [{ name: "http", containerPort: 8080 }] }] });
  const ports = [
    { port: 1, targetPort: "http" },
    { port: 2, targetPort: "typo" },
    { port: 3, protocol: "UDP" },
    { port: 4 },
  ];
  assert.deepEqual(forwardablePorts(pod, object<Service>("Service", "web", { spec: { ports } })), [8080, 4]);
});

test("a ServiceAccount is bound by name, user name or group, but not from another namespace", () => {
  for (const [subject, expected] of [
    [{ kind: "ServiceAccount", name: "a" }, true],
    [{ kind: "ServiceAccount", name: "a", namespace: "other" }, false],
    [{ kind: "User", name: "a" }, false],
    [{ kind: "User", name: "system:serviceaccount:shop:a" }, true],
    [{ kind: "Group", name: "system:serviceaccounts:shop" }, true],
    [{ kind: "Group", name: "system:serviceaccounts:other" }, false],
  ] as const) {
    assert.equal(binds(object("RoleBinding", "b", { subjects: [subject] }), object("ServiceAccount", "a")), expected);
  }
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { isStillCreated } from "../src/model/create.ts";
import { appended, mayBeSecret } from "../src/model/drafts.ts";

test("appending keeps the draft's namespace", () => {
  const first = appended(undefined, "a: 1\n", "shop");
  assert.deepEqual(appended(first, "b: 2", "bank"), { base: "", text: "a: 1\n---\nb: 2", namespace: "shop" });
  assert.equal(appended({ ...first, text: "\n" }, "b: 2", "bank").namespace, "bank");
  assert.equal(appended({ ...first, namespace: undefined }, "b: 2", "bank").namespace, "bank");
});

test("a retry skips only an object that still exists", () => {
  assert.ok(isStillCreated("a", { metadata: { uid: "a" } }));
  assert.ok(!isStillCreated("a", { metadata: { uid: "b" } }));
  assert.ok(!isStillCreated("a", { metadata: { uid: "a", deletionTimestamp: "2026-01-01T00:00:00Z" } }));
});

const MAP = "apiVersion: v1\nkind: ConfigMap\ndata:\n";
const GATEWAY = "apiVersion: gateway.networking.k8s.io/v1\nkind: Gateway\nspec:\n  refs:\n  - kind: Secret\n";

test("a draft that only mentions a Secret may be stored", () => {
  for (const text of [
    "# Needs the Secret db",
    `${MAP}  note: Secret\n  hint: use stringData in the Secret`,
    '{"data": {"note": "Secret"}, "kind": "ConfigMap"}',
    `kind: List\nitems:\n- kind: ConfigMap\n  data: {a: Secret}`,
    "apiVersion: external-secrets.io/v1\nkind: ExternalSecret\nspec: {ref: {kind: SecretStore}, data: []}",
    `${GATEWAY}---\n${MAP}`,
    '{"kind": "Gateway", "spec": {"refs": [{"kind": "Secret"}]}}',
  ]) {
    assert.equal(mayBeSecret({ base: "", text }), false, text);
  }
});

test("a draft that may be a Secret is not stored, even if it is incomplete", () => {
  for (const text of [
    "kind: Secret\ndta: {a: b}",
    "kind: 'Secret' # db\n[",
    "kind: Secret\r\ndta: {a: b}\r\n",
    '{"dta":{"a":"b"},"kind":"Secret"}',
    "kind: !!str &k\n  Secret",
    "kind: # db\n  Secret",
    'kind: "\\x53ecret"',
    "metadata: {name: &k Secret}\nkind: *k",
    "metadata: {ownerReferences: [{kind: Pod}]}\nkind: Secret",
    "kind: SecretList\nitems: [{dta: {a: b}}]",
    "kind: List\nitems:\n- kind: Secret",
    "apiVersion: v1\nkind: Secert\ndata: {a: b}",
    "data: {password: b}",
    "stringData: {password: b}",
    `${MAP}---\nkind: Secret`,
    `${MAP}# kind: Secret\n# data: {a: b}`,
    `${MAP}  manifest: "{\\"kind\\":\\"Secret\\"}"`,
    "apiVersion: example.com/v1\nkind: Bundle\nobjects: [{kind: Secret, data: {a: b}}]",
  ]) {
    assert.equal(mayBeSecret({ base: "", text }), true, text);
    assert.equal(mayBeSecret({ base: text, text: MAP }), true, text);
  }
});

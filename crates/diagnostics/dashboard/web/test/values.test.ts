import assert from "node:assert/strict";
import { test } from "node:test";
import { podSelectorOf } from "../src/model/objects.ts";
import { formatBytes, formatCpu, parseQuantity } from "../src/model/quantity.ts";
import { apiPath, BUILT_IN } from "../src/model/resources.ts";
import { objectRoute, parseRoute } from "../src/model/routes.ts";
import { object } from "./fixtures.ts";

test("quantities are parsed and formatted", () => {
  assert.deepEqual(["250m", "1.5Gi", "1e3", "1E", "2k", ".5", "500000000n"].map(parseQuantity), [
    0.25,
    1.5 * 2 ** 30,
    1000,
    1e18,
    2000,
    0.5,
    0.5,
  ]);
  for (const text of ["", "Mi", "1K", "1 Gi", "1.2.3", "1e"]) assert.equal(parseQuantity(text), undefined);
  assert.deepEqual([0, 0.25, 1, 2.5].map(formatCpu), ["0m", "250m", "1 core", "2.5 cores"]);
  assert.deepEqual([0, 1536, 2 ** 30].map(formatBytes), ["0 B", "1.5 KiB", "1 GiB"]);
});

test("any name stays one segment of a route and of an API path", () => {
  for (const name of ["system:a.b", "a b?#&", "100%", "../x", "é"]) {
    assert.deepEqual(parseRoute(objectRoute(BUILT_IN.nodes, "ignored", name)), {
      page: "object",
      resource: "nodes",
      namespace: "",
      name,
    });
  }
  for (const name of ["..", ".", "../x", "a?b"]) {
    assert.match(
      new URL(apiPath(BUILT_IN.pods, "shop", name), "http://localhost").pathname,
      /^\/api\/v1\/namespaces\/shop\/pods\/[^/]+$/,
    );
  }
  assert.deepEqual(parseRoute("/r/%"), { page: "unknown" });
});

test("selectors include expressions, and are not read from a CRD with a built-in name", () => {
  const selector = {
    matchLabels: { a: "1" },
    matchExpressions: [
      { key: "b", operator: "NotIn", values: ["x", "y"] },
      { key: "c", operator: "DoesNotExist" },
    ],
  };
  const job = object("Job", "a", { spec: { selector } });
  assert.equal(podSelectorOf(job), "a=1,b notin (x,y),!c");
  assert.equal(podSelectorOf({ ...job, apiVersion: "example.com/v1" }), "");
});

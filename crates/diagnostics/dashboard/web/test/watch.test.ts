import assert from "node:assert/strict";
import { test } from "node:test";
import { LineSplitter } from "../src/model/lines.ts";
import { cellTime, matcher, naturalKey, sortBy, tableDecoder } from "../src/model/table.ts";
import type { KubeObject } from "../src/model/types.ts";
import { applyEvent, objectDecoder, type WatchEvent } from "../src/model/watch.ts";
import { object, random } from "./fixtures.ts";

test("events update the items, bookmarks only the version, and errors force a relist", () => {
  const state = { items: new Map<string, KubeObject>(), resourceVersion: "" };
  const decode = objectDecoder("v1", "Pod");
  const apply = (type: WatchEvent["type"], namespace: string, resourceVersion: string) =>
    applyEvent(state, { type, object: object("Pod", "p", {}, { namespace, resourceVersion }) }, decode);
  apply("ADDED", "a", "1");
  apply("ADDED", "b", "2");
  apply("MODIFIED", "a", "3");
  apply("DELETED", "b", "4");
  assert.equal(apply("BOOKMARK", "c", "5"), false);
  assert.deepEqual(
    [...state.items].map(([key, item]) => [key, item.metadata.resourceVersion]),
    [["a/p", "3"]],
  );
  assert.equal(state.resourceVersion, "5");
  assert.throws(() => applyEvent(state, { type: "ERROR", object: { code: 410, message: "too old" } }, decode), {
    code: 410,
  });
  assert.equal(state.resourceVersion, "");
});

test("table rows keep earlier columns, and are searched by label but not by annotation", () => {
  const decode = tableDecoder(() => 100_000);
  decode({ columnDefinitions: [{ name: "Last Seen", type: "string" }], rows: null });
  const [row] = decode({
    columnDefinitions: null,
    rows: [
      {
        cells: ["1m10s", "<none>", "3 (5m ago)", 0],
        object: object("Secret", "a", {}, { labels: { app: "Web" }, annotations: { copy: "password" } }),
      },
    ],
  });
  assert.ok(row);
  assert.equal(row.columns.length, 1);
  assert.deepEqual(row.cells, ["1m10s", "", "3", "0"]);
  assert.equal(cellTime(row, 0), 30_000);
  assert.deepEqual(
    ["SHOP app=web", "!web", "password", ".*", "!"].map((filter) => matcher(filter)(row.search)),
    [true, false, false, false, true],
  );
});

test("cells sort by value", () => {
  assert.deepEqual(sortBy(["1Gi", "db-10", "900Mi", "db-9", ""], naturalKey), ["", "db-9", "db-10", "900Mi", "1Gi"]);
});

test("lines do not depend on where chunks are cut", () => {
  const bytes = new TextEncoder().encode("é😀\n\n0123456789\nend");
  const next = random(1);
  for (let round = 0; round < 100; round++) {
    const splitter = new LineSplitter(5);
    const lines = [];
    for (let start = 0; start < bytes.length;) lines.push(...splitter.push(bytes.subarray(start, (start += next(6)))));
    assert.deepEqual([...lines, ...splitter.end()], ["é😀", "", "01234…", "end"]);
  }
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { toJson } from "../src/model/json.ts";
import { MAX_INPUT_SIZE, parseExactJson, parseManifests, toYaml } from "../src/model/yaml.ts";
import { random } from "./fixtures.ts";

const HEAD = "apiVersion: v1\nkind: A\n";
const read = (text: string) => toJson(parseManifests(`${HEAD}value: ${text}`)[0]?.value);

test("BOM, CRLF, empty documents and Lists are accepted", () => {
  const text = `\uFEFF---\n# comment\n---\n${HEAD}text: |\n  a\n  b\n---\n---\n{"kind":"List","items":[{"apiVersion":"v1","kind":"B"}]}\n---\n`;
  assert.deepEqual(parseManifests(text.replaceAll("\n", "\r\n")), [
    { apiVersion: "v1", kind: "A", text: "a\nb\n" },
    { apiVersion: "v1", kind: "B" },
  ]);
});

test("scalars are read as kubectl reads them", () => {
  assert.equal(read("[0644, 0o17, -0x1F, 1_000, 0b11, 0, 08, 1.5, 1e3]"), "[420,15,-31,1000,3,0,8,1.5,1000]");
  assert.equal(read('[yes, Off, true, "yes", "0644", ~]'), '[true,false,true,"yes","0644",null]');
  assert.equal(read("[2026-01-01, 12:30, ., e2, 1.2.3]"), '["2026-01-01","12:30",".","e2","1.2.3"]');
  assert.equal(read("[&a {p: 1, q: 1}, {<<: *a, q: 2}]"), '[{"p":1,"q":1},{"p":1,"q":2}]');
});

test("large integers survive reading, editing and writing", () => {
  const json = '{"apiVersion":"v1","kind":"A","value":[9223372036854775807,-9007199254740993,0.5,"1"]}';
  assert.equal(toJson(parseManifests(toYaml(parseExactJson(json)))[0]), json);
});

test("bad input has a clear error", () => {
  const bomb = Array.from({ length: 30 }, (_, n) => `a${n + 1}: &a${n + 1} [*a${n}, *a${n}]`).join("\n");
  const cases: [string, RegExp][] = [
    ["# nothing\n---\n", /no objects/],
    ["text", /Object 1 must be a mapping/],
    [`${HEAD}---\nkind: A`, /Object 2 has no apiVersion/],
    [`${HEAD}a: [`, /line 3/],
    [`${HEAD}kind: B`, /Duplicate key "kind" at line 3/],
    [`${HEAD}a: .inf`, /not a valid JSON number/],
    [`${HEAD}a: !include x`, /Unresolved tag/],
    [`${HEAD}a: &a [*a]`, /recursive alias/],
    [`${HEAD}a0: &a0 x\n${bomb}`, /alias/],
    [" ".repeat(MAX_INPUT_SIZE + 1), /3 MiB/],
  ];
  for (const [text, message] of cases) assert.throws(() => parseManifests(text), message);
});

test("any text survives a round trip as a key and as a value", () => {
  const pieces = [
    "yes",
    "n",
    "0644",
    "1_0",
    "null",
    "---",
    "<<",
    "__proto__",
    "e",
    "1",
    "0o",
    ...Array.from("\n\n\r\t  :#-.'\"\\é😀\0\x1b\x85\u2028\uFEFF"),
  ];
  const next = random(63);
  const text = () => Array.from({ length: next(5) }, () => pieces[next(pieces.length)]).join("");
  for (let round = 0; round < 1000; round++) {
    const manifest = { apiVersion: "v1", kind: "A", value: { [text()]: text() } };
    assert.deepEqual(parseManifests(toYaml(manifest)), [manifest]);
  }
});

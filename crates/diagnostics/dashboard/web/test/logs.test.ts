import assert from "node:assert/strict";
import { test } from "node:test";
import { LogCursor, MAX_LOG_LINES, mergeLines, printable, printableLines } from "../src/model/logs.ts";

test("a resumed log has no repeated or lost lines, wherever it was interrupted", () => {
  // stdout and stderr are stamped separately, so times can step back.
  const log = ["01Z a", "01.5Z b", "01.5Z b", "01.4Z c", "01.55Z d", "01.551Z "].map(
    (line) => `2026-01-01T00:00:${line}`,
  );
  for (let cut = 1; cut <= log.length; cut++) {
    const cursor = new LogCursor();
    const read = (lines: string[]) => lines.flatMap((line) => cursor.read(line)?.text ?? []);
    const first = read(log.slice(0, cut));
    assert.equal(cursor.resume(), "2026-01-01T00:00:01Z");
    assert.deepEqual([...first, ...read(log)], ["a", "b", "b", "c", "d", ""]);
  }
});

test("times are converted to UTC", () => {
  assert.equal(new LogCursor().read("2026-01-01T02:00:00.1+02:00 a")?.time, "2026-01-01T00:00:00.100000000Z");
});

test("colours are removed and control characters are shown", () => {
  assert.equal(printable("\x1b[1;31m<b>\x1b[0m\t\x07\u202e\r"), "<b>\t\\u{7}\\u{202e}");
});

test("a value keeps its line breaks", () => {
  assert.equal(printableLines("a\nb\r\n\x07\n"), "a\nb\\r\n\\u{7}↵");
});

test("the buffer drops the oldest lines", () => {
  const full = Array.from({ length: MAX_LOG_LINES }, () => ({ time: "2", text: "" }));
  const merged = mergeLines(full, [
    { time: "3", text: "" },
    { time: "1", text: "" },
  ]);
  assert.deepEqual([merged.length, merged[0]?.time, merged.at(-1)?.time], [MAX_LOG_LINES, "2", "3"]);
});

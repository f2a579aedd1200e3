import { parseQuantity } from "./quantity.ts";
import { parseAge } from "./time.ts";
import type { KubeObject } from "./types.ts";
import type { Decoder } from "./watch.ts";

export interface ColumnDefinition {
  name: string;
  type: string;
  priority?: number;
  description?: string;
}

export interface Row extends KubeObject {
  columns: ColumnDefinition[];
  cells: string[];
  /** Lowercase text that the filter searches. */
  search: string;
  /** The time that the durations in the cells are relative to. */
  received: number;
}

interface TableBody {
  columnDefinitions?: ColumnDefinition[] | null;
  rows?: { cells: unknown[]; object: KubeObject }[] | null;
  /** Set by aggregated APIs that do not serve Tables. */
  items?: KubeObject[];
}

function cellText(cell: unknown): string {
  if (cell === null || cell === "<none>" || cell === "<unset>") return "";
  // The "(5m ago)" of a restart count would go stale.
  return typeof cell === "string" ? cell.replace(/^(\d+) \(\w+ ago\)$/, "$1") : JSON.stringify(cell);
}

/** Returns a decoder that remembers the columns, because a watch sends them only once. */
export function tableDecoder(now: () => number): Decoder<Row> {
  let columns: ColumnDefinition[] = [];
  return (body) => {
    const table = body as TableBody;
    if (table.columnDefinitions?.length) columns = table.columnDefinitions;
    const rows = table.rows ?? table.items?.map((object) => ({ object, cells: [] })) ?? [];
    const received = now();
    return rows.map((row) => {
      const { name, namespace, uid, creationTimestamp, labels } = row.object.metadata;
      const cells = row.cells.map(cellText);
      const pairs = Object.entries(labels ?? {}).map(([key, value]) => `${key}=${value}`);
      const search = [name, namespace, ...cells, ...pairs].join(" ").toLowerCase();
      return { metadata: { name, namespace, uid, creationTimestamp }, columns, cells, search, received };
    });
  };
}

/** Returns a predicate for lowercase text that contains every word of the filter, and none of its `!words`. */
export function matcher(filter: string): (text: string) => boolean {
  const words = filter
    .toLowerCase()
    .split(/\s+/)
    .filter((word) => word && word !== "!");
  return (text) => words.every((word) => (word.startsWith("!") ? !text.includes(word.slice(1)) : text.includes(word)));
}

export function isTimeColumn({ name, type }: ColumnDefinition): boolean {
  return type === "date" || ["Age", "Last Seen", "First Seen", "Last Schedule"].includes(name);
}

/** Returns the time in a cell, or NaN. */
export function cellTime(row: Row, index: number): number {
  const text = row.cells[index] ?? "";
  const age = parseAge(text);
  return age === undefined ? Date.parse(text) : row.received - age;
}

export type SortKey = string | number;

/** Orders quantities by value, and digits in text as numbers. */
export const naturalKey = (text: string): SortKey =>
  parseQuantity(text) ?? text.replace(/\d+/g, (digits) => digits.padStart(10, "0"));

/** Returns a sorted copy, with text before numbers. */
export function sortBy<T>(items: readonly T[], key: (item: T) => SortKey, descending = false): T[] {
  const compare = (a: SortKey, b: SortKey) => {
    if (typeof a !== typeof b) return typeof a === "string" ? -1 : 1;
    return Number(a > b) - Number(a < b);
  };
  return items
    .map((item) => ({ item, key: key(item) }))
    .sort((a, b) => compare(a.key, b.key) * (descending ? -1 : 1))
    .map(({ item }) => item);
}

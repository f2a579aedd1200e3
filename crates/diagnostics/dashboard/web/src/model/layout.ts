import { sortBy } from "./table.ts";
import { COLUMNS, worstFirst, type Vertex } from "./topology.ts";

export const MAX_ROWS = 150;
export const MAX_PODS_PER_WORKLOAD = 6;

/** Assigns rows so that linked vertices are close and none overlap. Vertices beyond the limits get no row. */
export function layOut(vertices: Vertex[]): Map<Vertex, number> {
  const included = new Set(vertices);
  const rows = new Map<Vertex, number>();
  const visited = new Set<Vertex>();
  let nextRow = 0;

  const meanRow = (neighbours: Iterable<Vertex>) => {
    const placed = [...neighbours].flatMap((vertex) => rows.get(vertex) ?? []);
    return placed.length > 0 ? placed.reduce((sum, row) => sum + row) / placed.length : undefined;
  };

  function place(vertex: Vertex) {
    if (visited.has(vertex) || nextRow >= MAX_ROWS) return;
    visited.add(vertex);
    let children = vertex.column < COLUMNS.pod ? [...vertex.children].filter((child) => included.has(child)) : [];
    if (vertex.column === COLUMNS.workload) {
      children = worstFirst(children);
      for (const hidden of children.splice(MAX_PODS_PER_WORKLOAD)) visited.add(hidden);
    }
    children.forEach(place);
    rows.set(vertex, meanRow(children) ?? nextRow++);
  }

  for (const vertex of sortBy(vertices, ({ column }) => column)) {
    const row = vertex.column === COLUMNS.infrastructure ? meanRow(vertex.parents) : undefined;
    if (row !== undefined) rows.set(vertex, row);
    else if (vertex.column !== COLUMNS.infrastructure || vertex.parents.size === 0) place(vertex);
  }

  const firstFreeRow = new Map<number, number>();
  for (const [vertex, wanted] of sortBy([...rows], ([, row]) => row)) {
    const row = Math.max(wanted, firstFreeRow.get(vertex.column) ?? 0);
    rows.set(vertex, row);
    firstFreeRow.set(vertex.column, row + 1);
  }
  return rows;
}

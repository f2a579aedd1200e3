import { useState } from "react";
import { ObjectLink } from "../components/ObjectLink";
import { related, type Vertex } from "../model/topology";
import { kindIcon } from "../shell/navigation";

const HEADINGS = ["Ingresses", "Services", "Workloads", "Pods", "Nodes and PVCs"];
const ROW_PX = 54;
const CARD_PX = 46;
// Horizontal positions are percentages, so that the picture fills its container.
const CARD_WIDTH = 17;
const left = (column: number) => (column * (100 - CARD_WIDTH)) / (HEADINGS.length - 1);
const box = (column: number) => ({ left: `${left(column)}%`, width: `${CARD_WIDTH}%` });

function edgePath(from: Vertex, to: Vertex, rows: Map<Vertex, number>): string {
  const [y1, y2] = [from, to].map((vertex) => (rows.get(vertex) ?? 0) * ROW_PX + CARD_PX / 2);
  const [x1, x2] = [left(from.column) + CARD_WIDTH, left(from.column + 1)];
  return `M${x1},${y1} C${(x1 + x2) / 2},${y1} ${(x1 + x2) / 2},${y2} ${x2},${y2} H${left(to.column)}`;
}

export function TopologyGraph({ rows, showNamespaces }: { rows: Map<Vertex, number>; showNamespaces: boolean }) {
  const [activeId, setActiveId] = useState("");
  const vertices = [...rows.keys()];
  const highlighted = related(vertices.filter(({ id }) => id === activeId));
  const emphasis = (...ends: Vertex[]) =>
    highlighted.size === 0 ? "" : ends.every((end) => highlighted.has(end)) ? "highlighted" : "dimmed";
  const height = (Math.max(...rows.values()) + 1) * ROW_PX;
  return (
    <div className="topology scroll" role="group" aria-label="Topology">
      <header>
        {HEADINGS.map((heading, column) => (
          <small key={heading} style={box(column)}>
            {heading}
          </small>
        ))}
      </header>
      <div style={{ height }}>
        <svg className="edges" viewBox={`0 0 100 ${height}`} preserveAspectRatio="none" aria-hidden>
          {vertices.flatMap((from) =>
            [...from.children]
              .filter((to) => rows.has(to))
              .map((to) => (
                <path key={`${from.id} ${to.id}`} className={emphasis(from, to)} d={edgePath(from, to, rows)} />
              )),
          )}
        </svg>
        {[...rows].map(([vertex, row]) => {
          const { id, ref, tone, label, column } = vertex;
          const Icon = kindIcon(ref.kind);
          const description = `${ref.kind} ${ref.name} ${label}`;
          const [enter, leave] = [() => setActiveId(id), () => setActiveId("")];
          return (
            <ObjectLink
              key={id}
              to={ref}
              className={`vertex ${tone} ${emphasis(vertex)}`}
              style={{ ...box(column), top: row * ROW_PX, height: CARD_PX }}
              title={description}
              aria-label={description}
              onMouseEnter={enter}
              onFocus={enter}
              onMouseLeave={leave}
              onBlur={leave}
            >
              <Icon />
              <div className="truncate">
                {ref.name}
                <br />
                <small>{[label || ref.kind, showNamespaces && ref.namespace].filter(Boolean).join(" · ")}</small>
              </div>
            </ObjectLink>
          );
        })}
      </div>
    </div>
  );
}

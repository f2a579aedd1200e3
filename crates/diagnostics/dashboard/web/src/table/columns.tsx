import type { ReactNode } from "react";
import { Link } from "wouter";
import { Age } from "../components/Age";
import { Badge } from "../components/Badge";
import type { Resource } from "../model/resources";
import { objectRoute } from "../model/routes";
import { cellTime, isTimeColumn, naturalKey, type ColumnDefinition, type Row, type SortKey } from "../model/table";
import { podStatusTone, statusTone } from "../model/tone";
import { METRICS, type Sample } from "../model/usage";
import { keyOf } from "../model/watch";

export interface Column {
  name: string;
  /** The plain text, for the tooltip and the column's width. */
  text: (row: Row) => string;
  render?: (row: Row) => ReactNode;
  sortKey: (row: Row) => SortKey;
}

/** Columns of `kubectl get -o wide` that are shown by default. */
const USEFUL_WIDE_COLUMNS = ["Node", "Images", "Internal-IP"];

const textColumn = (name: string, text: Column["text"]): Column => ({
  name,
  text,
  sortKey: (row) => naturalKey(text(row)),
});

function timeColumn(name: string, time: (row: Row) => number): Column {
  return { name, text: () => "", render: (row) => <Age time={time(row)} />, sortKey: (row) => -time(row) || 0 };
}

export function serverColumn(resource: Resource, definition: ColumnDefinition, index: number): Column {
  const { name } = definition;
  if (name === "Age") return timeColumn(name, (row) => Date.parse(row.metadata.creationTimestamp ?? ""));
  if (isTimeColumn(definition)) return timeColumn(name, (row) => cellTime(row, index));
  const column = textColumn(name, (row) => row.cells[index] ?? "");
  const isStatus =
    name === "Status" ||
    name === "Phase" ||
    (name === "Ready" && !["Pod", "DaemonSet", "ReplicaSet"].includes(resource.kind)) ||
    (name === "Type" && resource.kind === "Event");
  const tone = (row: Row) => (resource.kind === "Pod" ? podStatusTone(row) : statusTone(column.text(row)));
  return isStatus ? { ...column, render: (row) => <Badge tone={tone(row)} label={column.text(row)} /> } : column;
}

function usageColumns({ usage }: Sample): Column[] {
  return METRICS.map(({ key, title, format }) => {
    const value = (row: Row) => usage.get(keyOf(row))?.[key] ?? -1;
    return { name: title, text: (row) => (value(row) < 0 ? "" : format(value(row))), sortKey: value };
  });
}

interface Options {
  wide?: boolean;
  allNamespaces: boolean;
  usage?: Sample;
}

export function tableColumns(
  resource: Resource,
  definitions: ColumnDefinition[],
  { wide, allNamespaces, usage }: Options,
): Column[] {
  // The name of an Event says nothing, so its object leads the row.
  const lead = resource.kind === "Event" ? definitions.findIndex(({ name }) => name === "Object") : -1;
  const first = textColumn(lead < 0 ? "Name" : "Object", (row) => row.cells[lead] || row.metadata.name);
  const served = definitions.flatMap((definition, index) => {
    const shown = wide || !definition.priority || USEFUL_WIDE_COLUMNS.includes(definition.name);
    return shown && definition.name !== first.name ? [serverColumn(resource, definition, index)] : [];
  });
  return [
    {
      ...first,
      render: (row) => (
        <Link href={objectRoute(resource, row.metadata.namespace, row.metadata.name)}>{first.text(row)}</Link>
      ),
    },
    ...(resource.namespaced && allNamespaces ? [textColumn("Namespace", (row) => row.metadata.namespace ?? "")] : []),
    ...served.filter(({ name }) => name !== "Age"),
    ...(usage?.usage.size ? usageColumns(usage) : []),
    ...served.filter(({ name }) => name === "Age"),
  ];
}

const WIDTH_SAMPLE_ROWS = 300;
const MIN_NAME_CHARACTERS = 36;
const MIN_CHARACTERS = 24;
const MAX_CHARACTERS = 90;
const CHARACTER_PX = 7;
const PADDING_PX = 40;

/** Returns CSS grid tracks sized to the text. Only long columns shrink when space is short. */
export function gridTracks(columns: Column[], rows: Row[]): string {
  const sample = rows.slice(0, WIDTH_SAMPLE_ROWS);
  const pixels = (characters: number) => characters * CHARACTER_PX + PADDING_PX;
  return columns
    .map(({ name, text }, index) => {
      const length = Math.max(name.length, ...sample.map((row) => text(row).length));
      return `minmax(${pixels(Math.min(length, index === 0 ? MIN_NAME_CHARACTERS : MIN_CHARACTERS))}px, ${pixels(Math.min(length, MAX_CHARACTERS))}fr)`;
    })
    .join(" ");
}

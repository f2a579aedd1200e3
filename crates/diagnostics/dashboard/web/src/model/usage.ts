import { formatBytes, formatCpu, parseQuantity } from "./quantity.ts";
import { sortBy } from "./table.ts";
import type { KubeObject } from "./types.ts";
import { keyOf } from "./watch.ts";

export const METRICS = [
  { key: "cpu", title: "CPU", format: formatCpu },
  { key: "memory", title: "Memory", format: formatBytes },
] as const;
export type Metric = (typeof METRICS)[number];
export type Usage = Record<Metric["key"], number>;

export interface MetricsObject extends KubeObject {
  usage?: Record<string, string>;
  containers?: { usage?: Record<string, string> }[];
}

export interface Sample {
  time: number;
  usage: Map<string, Usage>;
}

const WINDOW_MS = 15 * 60_000;
/** Past samples keep only this many of the largest consumers of each metric. */
const MAX_PAST_SERIES = 50;

export function toSample(items: MetricsObject[], time: number): Sample {
  const total = (item: MetricsObject, key: string) =>
    (item.containers ?? [item]).reduce((sum, { usage }) => sum + (parseQuantity(usage?.[key]) ?? 0), 0);
  return {
    time,
    usage: new Map(items.map((item) => [keyOf(item), { cpu: total(item, "cpu"), memory: total(item, "memory") }])),
  };
}

export function largest(sample: Sample | undefined, metric: Metric, limit: number): [string, Usage][] {
  return sortBy([...(sample?.usage ?? [])], ([, usage]) => usage[metric.key], true).slice(0, limit);
}

export function appendSample(samples: Sample[], sample: Sample): Sample[] {
  const past = samples.filter(({ time }) => time < sample.time && sample.time - time <= WINDOW_MS);
  const trimmed = past.map((old) => ({
    ...old,
    usage: new Map(METRICS.flatMap((metric) => largest(old, metric, MAX_PAST_SERIES))),
  }));
  return [...trimmed, sample];
}

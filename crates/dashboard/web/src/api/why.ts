import type { Resource } from "../model/resources";
import { withQuery } from "../model/routes";
import type { Ref } from "../model/types";
import { request } from "./http";

export interface Finding {
  cause: string;
  object: Ref;
  path: Ref[];
  summary: string;
  evidence: string[];
  logs: string[];
  fix: string;
  command: string;
  alsoAffects: Ref[];
}

export interface Report {
  verdict: "Healthy" | "Problem" | "Unknown";
  summary: string;
  findings: Finding[];
  notes: string[];
  unchecked: { what: string; reason: string }[];
}

let queue: Promise<unknown> = Promise.resolve();

/** Requests a diagnosis. They run one at a time, which leaves the browser's other connections free. */
export function diagnose(
  resource: Resource,
  { namespace, name }: Ref,
  to: string,
  signal: AbortSignal,
): Promise<Report> {
  const path = withQuery("/dashboard/why", { target: `${resource.id}/${name}`, namespace, to });
  const report = queue.then(() => request<Report>(path, { signal }));
  queue = Promise.allSettled([report]);
  return report;
}

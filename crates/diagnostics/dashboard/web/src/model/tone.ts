import type { Condition, Tone } from "./types.ts";

export const SEVERITY: Record<Tone, number> = { error: 0, warning: 1, ok: 2, neutral: 3 };

/** Classifies a status as printed by kubectl, or a ratio such as `1/3`. */
export function statusTone(text: string): Tone {
  const ratio = /^(\d+)\/(\d+)$/.exec(text);
  if (ratio) return Number(ratio[1]) >= Number(ratio[2]) ? "ok" : "warning";
  if (/^(Running|Ready|Active|Bound|Available|True|Healthy)$/.test(text)) return "ok";
  if (/Err|BackOff|Fail|OOM|Invalid|Evicted|NotReady|Lost|ExitCode|Signal|CannotRun/.test(text)) return "error";
  return /Pending|Creating|Init|Terminating|Unknown|Warning|Disabled|Gated|False/.test(text) ? "warning" : "neutral";
}

/** Classifies the Status cell of a pod's row. kubectl prints `Running` even if the pod is not ready. */
export function podStatusTone({ columns, cells }: { columns: { name: string }[]; cells: string[] }): Tone {
  const toneOf = (column: string) => statusTone(cells[columns.findIndex(({ name }) => name === column)] ?? "");
  const isUnready = ["Ready", "Readiness Gates"].some((column) => toneOf(column) === "warning");
  return toneOf("Status") === "ok" && isUnready ? "warning" : toneOf("Status");
}

export function conditionTone({ type, status, reason }: Condition): Tone {
  if (reason === "PodCompleted") return "neutral";
  if (status !== "True" && status !== "False") return "warning";
  if (/Pressure|Unavailable|Fail|Degraded|Stalled|Remaining/.test(type)) return status === "True" ? "error" : "ok";
  if (/Ready|Available|Scheduled|Initialized|Progressing|Established|Accepted|Complete/.test(type))
    return status === "True" ? "ok" : "error";
  return "neutral";
}

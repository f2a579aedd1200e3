import { groupOf } from "./resources.ts";
import type { Autoscaler, KubeObject } from "./types.ts";

export function autoscalersOf({ apiVersion = "", kind, metadata }: KubeObject, candidates: Autoscaler[]): Autoscaler[] {
  return candidates.filter(({ spec }) => {
    const target = spec?.scaleTargetRef;
    if (target?.name !== metadata.name || target.kind !== kind) return false;
    return !target.apiVersion || groupOf(target.apiVersion) === groupOf(apiVersion);
  });
}

export const rangeOf = ({ spec }: Autoscaler) => ({ min: spec?.minReplicas ?? 1, max: spec?.maxReplicas ?? Infinity });

/** Returns what an autoscaler does after its target is scaled by hand. */
export function reactionTo(replicas: number, autoscaler: Autoscaler): "pauses" | "reverts" | "adjusts" {
  const { min, max } = rangeOf(autoscaler);
  if (replicas === 0 && min > 0) return "pauses";
  return replicas < min || replicas > max ? "reverts" : "adjusts";
}

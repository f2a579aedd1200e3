import { controllerOf } from "./objects.ts";
import type { Pod } from "./types.ts";

/** Correspond to `--force` and `--delete-emptydir-data` of kubectl drain. */
export interface DrainOptions {
  unmanaged: boolean;
  emptyDir: boolean;
}

export interface DrainStep {
  pod: Pod;
  action: "evict" | "skip" | "blocked";
  reason: string;
}

function decide(pod: Pod, options: DrainOptions): Omit<DrainStep, "pod"> {
  const owner = controllerOf(pod);
  if (pod.metadata.annotations?.["kubernetes.io/config.mirror"] !== undefined)
    return { action: "skip", reason: "Static pod" };
  if (pod.status?.phase === "Succeeded" || pod.status?.phase === "Failed")
    return { action: "evict", reason: "Finished" };
  if (owner?.kind === "DaemonSet") return { action: "skip", reason: "Managed by a DaemonSet" };
  if (!owner && !options.unmanaged) return { action: "blocked", reason: "No controller would recreate it" };
  if (!options.emptyDir && pod.spec?.volumes?.some((volume) => volume.emptyDir))
    return { action: "blocked", reason: "Its emptyDir data would be lost" };
  return { action: "evict", reason: "" };
}

export function planDrain(pods: Pod[], options: DrainOptions): DrainStep[] {
  return pods.map((pod) => ({ pod, ...decide(pod, options) }));
}

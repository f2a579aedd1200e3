import type { ResourceRequirements } from "kubernetes-types/core/v1.js";
import { parseQuantity } from "./quantity.ts";
import type { Pod } from "./types.ts";

type Bound = "requests" | "limits";

/** Init containers run one at a time, beside the sidecars that started before them. */
function podAmount({ spec }: Pod, bound: Bound, resource: string): number {
  const amount = (owner: object = {}) =>
    parseQuantity((owner as { resources?: ResourceRequirements }).resources?.[bound]?.[resource]) ?? 0;
  let [running, peak] = [0, 0];
  for (const container of spec?.initContainers ?? []) {
    peak = Math.max(peak, running + amount(container));
    if (container.restartPolicy === "Always") running += amount(container);
  }
  for (const container of spec?.containers ?? []) running += amount(container);
  const total = amount(spec) || Math.max(peak, running);
  return total > 0 || bound === "requests" ? total + (parseQuantity(spec?.overhead?.[resource]) ?? 0) : 0;
}

/** Sums the requests or limits of the pods that have not terminated. */
export function allocated(pods: Pod[], bound: Bound, resource: string): number {
  const active = pods.filter(({ status }) => status?.phase !== "Succeeded" && status?.phase !== "Failed");
  return resource === "pods" ? active.length : active.reduce((sum, pod) => sum + podAmount(pod, bound, resource), 0);
}

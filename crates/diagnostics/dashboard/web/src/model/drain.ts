import type { NodeSelectorRequirement, NodeSelectorTerm } from "kubernetes-types/core/v1.js";
import { controllerOf } from "./objects.ts";
import { count } from "./quantity.ts";
import type { KubeNode, Pod, Pv } from "./types.ts";

/** The first two correspond to `--force` and `--delete-emptydir-data` of kubectl drain. */
export interface DrainOptions {
  unmanaged: boolean;
  emptyDir: boolean;
  localVolumes: boolean;
}

export interface DrainStep {
  pod: Pod;
  /** `stop`: the pod is evicted, but its volume may not follow it to another node. */
  action: "evict" | "stop" | "skip" | "blocked";
  reason: string;
}

/** The PVCs whose data only the drained node has, as `NAMESPACE/NAME`. */
export type LocalPvcs = string[] | "unknown";

function satisfies(value: string | undefined, { operator, values = [] }: NodeSelectorRequirement): boolean {
  const isListed = value !== undefined && values.includes(value);
  const results: Record<string, boolean> = {
    In: isListed,
    NotIn: !isListed,
    Exists: value !== undefined,
    DoesNotExist: value === undefined,
    Gt: Number(value) > Number(values[0]),
    Lt: Number(value) < Number(values[0]),
  };
  return results[operator] ?? false;
}

function matches({ metadata }: KubeNode, { matchExpressions = [], matchFields = [] }: NodeSelectorTerm): boolean {
  return (
    matchExpressions.length + matchFields.length > 0 &&
    matchExpressions.every((requirement) => satisfies(metadata.labels?.[requirement.key], requirement)) &&
    matchFields.every((requirement) => satisfies(metadata.name, requirement))
  );
}

export function localPvcs(node: string, pvs: Pv[], nodes: KubeNode[]): string[] {
  const others = nodes.filter(({ metadata }) => metadata.name !== node);
  return pvs.flatMap(({ spec, status }) => {
    const terms = spec?.nodeAffinity?.required?.nodeSelectorTerms;
    const isLocal = terms ? !others.some((other) => terms.some((term) => matches(other, term))) : spec?.hostPath;
    return isLocal && status?.phase === "Bound" ? `${spec?.claimRef?.namespace}/${spec?.claimRef?.name}` : [];
  });
}

export const pvcsOf = ({ metadata, spec }: Pod): string[] =>
  (spec?.volumes ?? []).flatMap(({ persistentVolumeClaim: pvc }) =>
    pvc ? `${metadata.namespace}/${pvc.claimName}` : [],
  );

function decide(pod: Pod, options: DrainOptions, local: LocalPvcs): Omit<DrainStep, "pod"> {
  const owner = controllerOf(pod);
  if (pod.metadata.annotations?.["kubernetes.io/config.mirror"] !== undefined)
    return { action: "skip", reason: "Static pod" };
  if (pod.status?.phase === "Succeeded" || pod.status?.phase === "Failed")
    return { action: "evict", reason: "Finished" };
  if (owner?.kind === "DaemonSet") return { action: "skip", reason: "Managed by a DaemonSet" };
  if (!owner && !options.unmanaged) return { action: "blocked", reason: "No controller would recreate it" };
  if (!options.emptyDir && pod.spec?.volumes?.some((volume) => volume.emptyDir))
    return { action: "blocked", reason: "Its emptyDir data would be lost" };
  const pvc = pvcsOf(pod).find((name) => local === "unknown" || local.includes(name));
  if (!pvc) return { action: "evict", reason: "" };
  const reason =
    local === "unknown"
      ? `PVC ${pvc} may be local: you cannot list PersistentVolumes and nodes`
      : `PVC ${pvc} is local and cannot follow it to another node`;
  return { action: options.localVolumes ? "stop" : "blocked", reason };
}

export function planDrain(pods: Pod[], options: DrainOptions, local: LocalPvcs): DrainStep[] {
  return pods.map((pod) => ({ pod, ...decide(pod, options, local) }));
}

export const evicts = ({ action }: DrainStep) => action === "evict" || action === "stop";

/** Describes a finished drain. */
export function drainSummary(node: string, plan: DrainStep[]): string {
  const stopped = plan.filter(({ action }) => action === "stop").length;
  if (stopped === 0) return `Drained ${node}`;
  return `Evicted the pods of ${node}. ${count(stopped, "pod")} with a local volume may be down until you uncordon it.`;
}

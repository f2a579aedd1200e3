import type { PodSpec } from "kubernetes-types/core/v1.js";
import type { LabelSelector } from "kubernetes-types/meta/v1.js";
import { field, textField } from "./json.ts";
import type { Condition, CronJob, KubeObject, Pod, Ref, Service, Workload } from "./types.ts";

const BUILT_IN_VERSIONS = ["v1", "apps/v1", "batch/v1", "networking.k8s.io/v1"];
const WORKLOAD_KINDS = ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Job"];

/** Returns the kind, or "" for groups whose schema is not known here. A CRD may also be named Service or Job. */
export function builtInKind({ apiVersion = "", kind = "" }: { apiVersion?: string; kind?: string }): string {
  return BUILT_IN_VERSIONS.includes(apiVersion) ? kind : "";
}

export function refOf({ apiVersion = "", kind = "", metadata }: KubeObject): Ref {
  return { apiVersion, kind, namespace: metadata.namespace, name: metadata.name };
}

export const refKey = (ref: Ref) => `${ref.namespace ?? ""}/${ref.name}/${ref.kind}`;
export const controllerOf = (object: KubeObject) => object.metadata.ownerReferences?.find((owner) => owner.controller);

/** Returns the pod's controller. A ReplicaSet named after the pod's template hash stands for its Deployment. */
export function workloadOf(pod: Pod): Ref | undefined {
  const owner = controllerOf(pod);
  if (!owner || owner.kind === "Node") return undefined;
  const ref = { apiVersion: owner.apiVersion, kind: owner.kind, namespace: pod.metadata.namespace, name: owner.name };
  const hash = pod.metadata.labels?.["pod-template-hash"];
  if (owner.kind !== "ReplicaSet" || !hash || !owner.name.endsWith(`-${hash}`)) return ref;
  return { ...ref, kind: "Deployment", name: owner.name.slice(0, -hash.length - 1) };
}

export function conditionsOf(object: KubeObject): Condition[] {
  const conditions = field(object, "status", "conditions");
  if (!Array.isArray(conditions)) return [];
  return conditions.map((item) => ({
    type: textField(item, "type"),
    status: textField(item, "status"),
    reason: textField(item, "reason"),
    message: textField(item, "message"),
    lastTransitionTime: textField(item, "lastTransitionTime"),
  }));
}

export function podSpecOf(object: KubeObject): PodSpec | undefined {
  const kind = builtInKind(object);
  if (kind === "Pod") return (object as Pod).spec;
  if (kind === "CronJob") return (object as CronJob).spec?.jobTemplate.spec?.template.spec;
  return WORKLOAD_KINDS.includes(kind) ? (object as Workload).spec?.template?.spec : undefined;
}

export function containerStatuses({ status }: Pod) {
  return [
    ...(status?.initContainerStatuses ?? []),
    ...(status?.containerStatuses ?? []),
    ...(status?.ephemeralContainerStatuses ?? []),
  ];
}

export function selectorText({ matchLabels = {}, matchExpressions = [] }: LabelSelector = {}): string {
  const expressions = matchExpressions.map(({ key, operator, values = [] }) => {
    if (operator === "Exists") return key;
    return operator === "DoesNotExist" ? `!${key}` : `${key} ${operator.toLowerCase()} (${values.join(",")})`;
  });
  return [...Object.entries(matchLabels).map(([key, value]) => `${key}=${value}`), ...expressions].join(",");
}

/** Returns the label selector of a workload's or Service's pods, or "". */
export function podSelectorOf(object: KubeObject): string {
  const kind = builtInKind(object);
  if (kind === "Service" || kind === "ReplicationController")
    return selectorText({ matchLabels: (object as Service).spec?.selector });
  return WORKLOAD_KINDS.includes(kind) ? selectorText((object as Workload).spec?.selector) : "";
}

/** Returns a predicate for pod labels, or undefined if the Service does not select pods. */
export function serviceMatcher({ spec }: Service) {
  const selector = Object.entries(spec?.selector ?? {});
  if (selector.length === 0 || spec?.type === "ExternalName") return undefined;
  return (labels: Record<string, string> = {}) => selector.every(([key, value]) => labels[key] === value);
}

export const fieldEquals = (path: string, value: string) => `${path}=${value.replace(/[\\,=]/g, "\\$&")}`;

export function groupBy<T>(items: T[], key: (item: T) => string): Map<string, T[]> {
  const groups = new Map<string, T[]>();
  for (const item of items) {
    const group = groups.get(key(item));
    if (group) group.push(item);
    else groups.set(key(item), [item]);
  }
  return groups;
}

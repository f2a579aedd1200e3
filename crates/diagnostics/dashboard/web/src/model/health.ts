import type { ContainerStatus } from "kubernetes-types/core/v1.js";
import { field, textField } from "./json.ts";
import { builtInKind, conditionsOf } from "./objects.ts";
import { conditionTone, statusTone } from "./tone.ts";
import type { DaemonSet, KubeNode, KubeObject, Pod, Tone, Workload } from "./types.ts";

export interface Health {
  tone: Tone;
  label: string;
  message?: string;
}

function condition(object: KubeObject, type: string, status = "True") {
  return conditionsOf(object).find((condition) => condition.type === type && condition.status === status);
}

export function containerHealth({ state, ready, name }: ContainerStatus): Health {
  if (state?.running) return ready ? { tone: "ok", label: "Running" } : { tone: "warning", label: "Not ready" };
  if (state?.terminated) {
    const { exitCode, reason = "Terminated" } = state.terminated;
    return {
      tone: exitCode === 0 ? "neutral" : "error",
      label: reason,
      message: `Container ${name} exited with code ${exitCode}.`,
    };
  }
  const label = state?.waiting?.reason ?? "Waiting";
  return { tone: statusTone(label) === "error" ? "error" : "warning", label, message: state?.waiting?.message };
}

function podHealth(pod: Pod): Health {
  const { phase = "Pending", reason, message, initContainerStatuses = [], containerStatuses = [] } = pod.status ?? {};
  if (phase === "Succeeded") return { tone: "neutral", label: "Completed" };
  if (phase === "Failed" && reason) return { tone: "error", label: reason, message };
  const failed = [...initContainerStatuses, ...containerStatuses]
    .map(containerHealth)
    .find(({ tone }) => tone === "error");
  if (failed) return failed;
  if (condition(pod, "Ready")) return { tone: "ok", label: "Running" };
  const scheduling = condition(pod, "PodScheduled", "False");
  if (scheduling?.reason === "Unschedulable")
    return { tone: "error", label: "Unschedulable", message: scheduling.message };
  return {
    tone: phase === "Failed" ? "error" : "warning",
    label: phase === "Running" ? "Not ready" : phase,
    message: condition(pod, "Ready", "False")?.message,
  };
}

function nodeHealth(node: KubeNode): Health {
  const conditions = conditionsOf(node);
  const ready = conditions.find(({ type }) => type === "Ready");
  if (ready?.status !== "True") return { tone: "error", label: "NotReady", message: ready?.message };
  const pressure = conditions.find((condition) => conditionTone(condition) === "error");
  if (pressure) return { tone: "error", label: pressure.type, message: pressure.message };
  return node.spec?.unschedulable
    ? { tone: "warning", label: "Cordoned", message: "New pods are not scheduled on this node." }
    : { tone: "ok", label: "Ready" };
}

function replicaHealth(object: KubeObject, ready = 0, desired = 1, outdated = 0): Health {
  const failure = condition(object, "ReplicaFailure") ?? condition(object, "Progressing", "False");
  if (failure) return { tone: "error", label: failure.reason || "Failed", message: failure.message };
  if (desired === 0) return { tone: "neutral", label: "Scaled to 0" };
  if (ready >= desired && outdated > 0) return { tone: "neutral", label: "Rolling out" };
  return { tone: ready >= desired ? "ok" : "warning", label: `${ready}/${desired} ready` };
}

function jobHealth(job: KubeObject): Health {
  const failure = condition(job, "Failed");
  if (failure) return { tone: "error", label: "Failed", message: failure.message };
  const stopped = condition(job, "Complete") ?? condition(job, "Suspended");
  return stopped ? { tone: "neutral", label: stopped.type } : { tone: "ok", label: "Running" };
}

/** Summarizes an object's own status. The label is empty for objects that report none. */
export function healthOf(object: KubeObject): Health {
  if (object.metadata.deletionTimestamp) return { tone: "warning", label: "Terminating" };
  switch (builtInKind(object)) {
    case "Pod":
      return podHealth(object as Pod);
    case "Node":
      return nodeHealth(object as KubeNode);
    case "Job":
      return jobHealth(object);
    case "CronJob":
      return { tone: "neutral", label: field(object, "spec", "suspend") ? "Suspended" : "" };
    case "DaemonSet": {
      const { status } = object as DaemonSet;
      return replicaHealth(object, status?.numberReady, status?.desiredNumberScheduled);
    }
    case "Deployment": {
      const { spec, status: { readyReplicas, replicas = 0, updatedReplicas = 0 } = {} } = object as Workload;
      return replicaHealth(object, readyReplicas, spec?.replicas, replicas - updatedReplicas);
    }
    case "StatefulSet":
    case "ReplicaSet":
    case "ReplicationController": {
      const { spec, status } = object as Workload;
      return replicaHealth(object, status?.readyReplicas, spec?.replicas);
    }
  }
  if (condition(object, "Ready")) return { tone: "ok", label: "Ready" };
  const label = condition(object, "Ready", "False") ? "NotReady" : textField(object, "status", "phase");
  return { tone: statusTone(label), label };
}

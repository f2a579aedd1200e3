import type * as apps from "kubernetes-types/apps/v1.js";
import type * as autoscaling from "kubernetes-types/autoscaling/v2.js";
import type * as batch from "kubernetes-types/batch/v1.js";
import type * as core from "kubernetes-types/core/v1.js";
import type { ObjectMeta } from "kubernetes-types/meta/v1.js";
import type * as networking from "kubernetes-types/networking/v1.js";

export interface KubeObject {
  apiVersion?: string;
  kind?: string;
  metadata: ObjectMeta & { name: string };
}

export interface Ref {
  apiVersion: string;
  kind: string;
  namespace?: string;
  name: string;
}

export interface Condition {
  type: string;
  status: string;
  reason?: string;
  message?: string;
  lastTransitionTime?: string;
}

/** The parts that Deployments, ReplicaSets and StatefulSets share. */
export interface Workload extends KubeObject {
  spec?: Partial<apps.DeploymentSpec>;
  status?: apps.DeploymentStatus;
}

export type Autoscaler = KubeObject & autoscaling.HorizontalPodAutoscaler;
export type ControllerRevision = KubeObject & apps.ControllerRevision;
export type CronJob = KubeObject & batch.CronJob;
export type DaemonSet = KubeObject & apps.DaemonSet;
export type Ingress = KubeObject & networking.Ingress;
export type Job = KubeObject & batch.Job;
export type KubeEvent = KubeObject & core.Event;
export type KubeNode = KubeObject & core.Node;
export type Pod = KubeObject & core.Pod;
export type Pv = KubeObject & core.PersistentVolume;
export type Pvc = KubeObject & core.PersistentVolumeClaim;
export type Service = KubeObject & core.Service;

export type Tone = "ok" | "warning" | "error" | "neutral";

/** The objects that the overview and the topology are computed from. */
export interface Inventory {
  nodes: KubeNode[];
  workloads: KubeObject[];
  pods: Pod[];
  services: Service[];
  ingresses: Ingress[];
  pvcs: Pvc[];
}

import type { CronJob, Pod, Service } from "./types.ts";

/** Deleting these kinds requires a typed confirmation. */
export const CONSEQUENCES: Record<string, string> = {
  Namespace: "Everything in the namespace is deleted too.",
  CustomResourceDefinition: "All objects of this kind are deleted too.",
  Secret: "A Secret cannot be restored from the history.",
  Node: "The node's pods are deleted without being drained.",
  PersistentVolume: "The data on the volume may be deleted too.",
  PersistentVolumeClaim: "The data on the volume may be deleted too.",
};

/** The UID protects a new object with the same name. */
export const deleteOptions = (uid?: string) => ({
  apiVersion: "v1",
  kind: "DeleteOptions",
  propagationPolicy: "Background",
  preconditions: { uid },
});

export const restartSpec = (now: Date) => ({
  template: { metadata: { annotations: { "kubectl.kubernetes.io/restartedAt": now.toISOString() } } },
});

/** Returns the Job that `kubectl create job --from` would create, with a generated name. */
export function manualJob({ metadata: { name, uid }, spec }: CronJob) {
  const template = spec?.jobTemplate;
  return {
    apiVersion: "batch/v1",
    kind: "Job",
    metadata: {
      generateName: `${name}-manual-`,
      labels: template?.metadata?.labels,
      annotations: { "cronjob.kubernetes.io/instantiate": "manual", ...template?.metadata?.annotations },
      ownerReferences: [{ apiVersion: "batch/v1", kind: "CronJob", name, uid, controller: true }],
    },
    spec: template?.spec,
  };
}

/** Returns the pod's declared TCP ports, or those that the Service sends traffic to. */
export function forwardablePorts({ spec }: Pod, service?: Service): number[] {
  const isTcp = ({ protocol = "TCP" }: { protocol?: string }) => protocol === "TCP";
  const declared = [...(spec?.containers ?? []), ...(spec?.initContainers ?? [])]
    .flatMap(({ ports = [] }) => ports)
    .filter(isTcp);
  if (!service) return declared.map(({ containerPort }) => containerPort);
  return (service.spec?.ports ?? [])
    .filter(isTcp)
    .flatMap(({ port, targetPort = port }) =>
      typeof targetPort === "number"
        ? targetPort
        : (declared.find(({ name }) => name === targetPort)?.containerPort ?? []),
    );
}

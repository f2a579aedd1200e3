import type { PodSpec } from "kubernetes-types/core/v1.js";
import { builtInKind, podSpecOf, refKey } from "./objects.ts";
import type { Ingress, KubeEvent, KubeObject, Pvc, Ref } from "./types.ts";

type NamesByKind = Record<string, (string | undefined)[]>;

function podReferences(spec: PodSpec): NamesByKind {
  const containers = [...(spec.initContainers ?? []), ...spec.containers];
  const env = containers.flatMap((container) => container.env ?? []).map((variable) => variable.valueFrom);
  const envFrom = containers.flatMap((container) => container.envFrom ?? []);
  const volumes = spec.volumes ?? [];
  return {
    Node: [spec.nodeName],
    ServiceAccount: [spec.serviceAccountName],
    PersistentVolumeClaim: volumes.map((volume) => volume.persistentVolumeClaim?.claimName),
    ConfigMap: [
      ...volumes.map((volume) => volume.configMap?.name),
      ...env.map((source) => source?.configMapKeyRef?.name),
      ...envFrom.map((source) => source.configMapRef?.name),
    ],
    Secret: [
      ...volumes.map((volume) => volume.secret?.secretName),
      ...env.map((source) => source?.secretKeyRef?.name),
      ...envFrom.map((source) => source.secretRef?.name),
    ],
  };
}

function ingressReferences({ spec = {} }: Ingress): NamesByKind {
  const paths = (spec.rules ?? []).flatMap((rule) => rule.http?.paths ?? []);
  return {
    Service: [spec.defaultBackend, ...paths.map((path) => path.backend)].map((backend) => backend?.service?.name),
    Secret: (spec.tls ?? []).map((tls) => tls.secretName),
  };
}

function namesByKind(object: KubeObject): NamesByKind {
  const kind = builtInKind(object);
  if (kind === "Ingress") return ingressReferences(object as Ingress);
  if (kind === "PersistentVolumeClaim") return { PersistentVolume: [(object as Pvc).spec?.volumeName] };
  const spec = podSpecOf(object);
  return spec ? podReferences(spec) : {};
}

export function eventSubject({
  involvedObject: { apiVersion = "v1", kind = "", namespace, name = "" },
}: KubeEvent): Ref {
  return { apiVersion, kind, namespace, name };
}

/** Returns the objects that `object` uses, each once. */
export function referencesOf(object: KubeObject): Ref[] {
  if (builtInKind(object) === "Event") return [eventSubject(object as KubeEvent)];
  const refs = Object.entries(namesByKind(object)).flatMap(([kind, names]) => {
    const namespace = kind === "Node" || kind === "PersistentVolume" ? undefined : object.metadata.namespace;
    return names.flatMap((name) => (name ? [{ apiVersion: "v1", kind, namespace, name }] : []));
  });
  return [...new Map(refs.map((ref) => [refKey(ref), ref])).values()];
}

// `coxswain history` prepares manifests in crates/diagnostics/inspect/src/history/manifest.rs.
import { editable } from "./edit.ts";
import { field, omit, type Fields } from "./json.ts";
import { builtInKind } from "./objects.ts";

type Path = string[];

const under = (parent: string, ...keys: string[]): Path[] => keys.map((key) => [...parent.split("."), key]);

/** Returns the fields that tie an object to its UID, its owners or its node. */
function bindings(object: Fields): Path[] {
  const uidLabels = ["batch.kubernetes.io/controller-uid", "controller-uid"];
  const jobSelector = [
    ...under("spec", "selector"),
    ...under("metadata.labels", ...uidLabels),
    ...under("spec.template.metadata.labels", ...uidLabels),
  ];
  const byKind: Record<string, Path[]> = {
    Pod: under("spec", "ephemeralContainers", "nodeName"),
    PersistentVolume: under("spec.claimRef", "resourceVersion", "uid"),
    PersistentVolumeClaim: under(
      "metadata.annotations",
      "pv.kubernetes.io/bind-completed",
      "pv.kubernetes.io/bound-by-controller",
    ),
    Job: field(object, "spec", "manualSelector") ? [] : jobSelector,
  };
  return [
    ...under("metadata", "ownerReferences", "finalizers", "deletionGracePeriodSeconds", "deletionTimestamp"),
    ...under("metadata.annotations", "deployment.kubernetes.io/revision", "deprecated.daemonset.template.generation"),
    ...(byKind[builtInKind(object)] ?? []),
  ];
}

/** These fields are allocated. A deleted object asks for its old values, and a live one keeps its own. */
const ALLOCATED: Record<string, Path[]> = {
  PersistentVolume: under("spec", "claimRef"),
  PersistentVolumeClaim: under("spec", "volumeName"),
  Service: under("spec", "clusterIP", "clusterIPs"),
};

/** Whether a deleted object is a PVC that names a volume. That volume is released or gone, so a copy would never bind. */
export const needsVolume = (version: Fields): boolean =>
  builtInKind(version) === "PersistentVolumeClaim" && Boolean(field(version, "spec", "volumeName"));

/** Returns the subcommand of kubeadm and coxswain that restores a deleted namespace or PVC with its data. */
export function restoreCommand(resource: string, namespace: string, name: string): string | undefined {
  // The names may come from the page's URL, and the command is pasted into a shell.
  if (!/^[a-z0-9][a-z0-9.-]*$/.test(name) || !/^([a-z0-9][a-z0-9-]*)?$/.test(namespace)) return undefined;
  if (resource === "namespaces") return `restore-namespace ${name}`;
  return resource === "persistentvolumeclaims" ? `restore-namespace ${namespace} --pvc ${name}` : undefined;
}

/** Returns a copy with a nested field set, or removed if the value is undefined. */
function withField(object: unknown, [key = "", ...rest]: Path, value: unknown): Fields {
  const child = field(object, key);
  const others = omit(object, [key]);
  if (value === undefined && (rest.length === 0 || child === undefined)) return others;
  return { ...others, [key]: rest.length === 0 ? value : withField(child, rest, value) };
}

/**
 * Turns an earlier version into a manifest. Its bindings are replaced by those of the live object, if there is one:
 * with a reference to an owner that no longer exists, the garbage collector would delete the object.
 */
export function restorable(version: Fields, live?: Fields): Fields {
  const paths = [...bindings(version), ...((live && ALLOCATED[builtInKind(live)]) ?? [])];
  return paths.reduce(
    (object, path) => withField(object, path, field(live, ...path)),
    live ? editable(version) : version,
  );
}

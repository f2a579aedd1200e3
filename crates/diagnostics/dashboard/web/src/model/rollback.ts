import type { PodTemplateSpec } from "kubernetes-types/core/v1.js";
import { field, omit } from "./json.ts";
import { controllerOf } from "./objects.ts";
import { sortBy } from "./table.ts";
import type { ControllerRevision, KubeObject, Workload } from "./types.ts";

const CHANGE_CAUSE = "kubernetes.io/change-cause";

export interface Revision {
  /** Identifies the revision. Its number changes when someone rolls back to it. */
  uid?: string;
  number: number;
  created?: string;
  cause?: string;
  template: PodTemplateSpec;
}

function toRevision(object: KubeObject): Revision {
  const { annotations, creationTimestamp, uid } = object.metadata;
  const { revision, data } = object as ControllerRevision;
  const template: PodTemplateSpec = omit(field(data ?? object, "spec", "template"), ["$patch"]);
  const labels = { ...template.metadata?.labels };
  if (!data) delete labels["pod-template-hash"];
  return {
    uid,
    number: data ? revision : Number(annotations?.["deployment.kubernetes.io/revision"]),
    created: creationTimestamp,
    cause: annotations?.[CHANGE_CAUSE],
    template: { ...template, metadata: { ...template.metadata, labels } },
  };
}

/** Returns a workload's revisions, newest first, from ReplicaSets or ControllerRevisions. */
export function revisionsOf(workload: KubeObject, candidates: KubeObject[]): Revision[] {
  const owned = candidates.filter((object) => controllerOf(object)?.uid === workload.metadata.uid);
  return sortBy(
    owned.map(toRevision).filter(({ number }) => number > 0),
    ({ number }) => number,
    true,
  );
}

/** Returns the chosen revision, unless it has been deleted or has become the current one. */
export const rollbackTarget = (revisions: Revision[], chosen?: string) =>
  revisions.slice(1).find(({ uid }) => uid === chosen);

/** Builds a strategic merge patch that replaces the pod template. It fails if the workload was recreated. */
export function rollbackPatch(workload: Workload, revision: Revision) {
  if (workload.spec?.paused) throw new Error("The Deployment is paused. Resume it before rolling back.");
  return {
    metadata: { uid: workload.metadata.uid, annotations: { [CHANGE_CAUSE]: revision.cause ?? null } },
    spec: { template: { ...revision.template, $patch: "replace" } },
  };
}

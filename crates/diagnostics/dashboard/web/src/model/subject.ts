import type { Ref } from "./types.ts";

const OWNERS: Record<string, string[] | undefined> = {
  Pod: ["ReplicaSet", "Deployment", "StatefulSet", "DaemonSet", "Job", "ReplicationController"],
  ReplicaSet: ["Deployment"],
};

/** The object that has a cause, or the workload of such a pod. Never an object that the cause merely affects. */
export function subjectOf({ object, path }: { object: Ref; path: Ref[] }): Ref {
  let subject = object;
  for (const step of path.slice(0, -1).reverse()) {
    if (!OWNERS[subject.kind]?.includes(step.kind)) break;
    subject = step;
  }
  return subject;
}

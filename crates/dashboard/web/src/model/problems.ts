import { healthOf, type Health } from "./health";
import { controllerOf, groupBy, refKey, refOf, serviceMatcher, workloadOf } from "./objects";
import { referencesOf } from "./references";
import { sortBy } from "./table";
import { SEVERITY } from "./tone";
import type { Inventory, KubeObject, Workload, Ref } from "./types";

export interface Problem extends Health {
  ref: Ref;
  /** The number of unhealthy pods that are reported under this workload. */
  pods: number;
}

/** Objects that are starting or terminating are not reported for this long. */
const GRACE_MS = 30_000;

function isSettled({ metadata }: KubeObject, now: number): boolean {
  return now - Date.parse(metadata.deletionTimestamp ?? metadata.creationTimestamp ?? "") > GRACE_MS;
}

function problemOf(object: KubeObject, now: number): Problem | undefined {
  const health = healthOf(object);
  const reported = health.tone === "error" || (health.tone === "warning" && isSettled(object, now));
  return reported ? { ...health, ref: refOf(object), pods: 0 } : undefined;
}

/** Finds selectors that match nothing. A Service whose workload is down or scaled to 0 is not reported again. */
function serviceProblems({ services, pods, workloads }: Inventory, now: number): Problem[] {
  const templates = workloads.map((workload: Workload) => ({
    namespace: workload.metadata.namespace,
    labels: workload.spec?.template?.metadata?.labels,
  }));
  const candidates = groupBy([...templates, ...pods.map((pod) => pod.metadata)], ({ namespace = "" }) => namespace);
  return services
    .filter((service) => {
      const selects = serviceMatcher(service);
      return (
        selects &&
        isSettled(service, now) &&
        !candidates.get(service.metadata.namespace ?? "")?.some(({ labels }) => selects(labels))
      );
    })
    .map((service) => ({
      ref: refOf(service),
      tone: "warning",
      label: "No endpoints",
      message: "The selector matches no pods.",
      pods: 0,
    }));
}

/** Leaves out the Jobs of a CronJob that a later run has superseded by succeeding. */
function currentWorkloads({ workloads }: Inventory): KubeObject[] {
  const cronJob = (job: KubeObject) => (controllerOf(job)?.kind === "CronJob" ? controllerOf(job)?.uid : undefined);
  const created = (job: KubeObject) => job.metadata.creationTimestamp ?? "";
  const successes = workloads.filter((job) => cronJob(job) && healthOf(job).label === "Complete");
  const lastSuccess = new Map(sortBy(successes, created).map((job) => [cronJob(job), created(job)]));
  return workloads.filter((job) => created(job) >= (lastSuccess.get(cronJob(job)) ?? ""));
}

/** Leaves out Pending PVCs that no pod waits for: with WaitForFirstConsumer, that is their normal state. */
function neededPvcs({ pvcs, pods }: Inventory): KubeObject[] {
  const awaited = new Set(
    pods
      .filter((pod) => pod.status?.phase === "Pending")
      .flatMap(referencesOf)
      .map(refKey),
  );
  return pvcs.filter((pvc) => healthOf(pvc).label !== "Pending" || awaited.has(refKey(refOf(pvc))));
}

/** Lists unhealthy objects, worst first, with pods grouped under their workload. */
export function findProblems(inventory: Inventory, now: number): Problem[] {
  const workloads = new Map(inventory.workloads.map((workload) => [refKey(refOf(workload)), workload]));
  const problems = new Map<string, Problem>();
  for (const object of [
    ...inventory.nodes,
    ...inventory.namespaces,
    ...currentWorkloads(inventory),
    ...neededPvcs(inventory),
  ]) {
    const problem = problemOf(object, now);
    if (problem) problems.set(refKey(problem.ref), problem);
  }
  for (const pod of inventory.pods) {
    const problem = problemOf(pod, now);
    if (!problem) continue;
    const owner = workloadOf(pod);
    const ref = owner && workloads.has(refKey(owner)) ? owner : problem.ref;
    const known = problems.get(refKey(ref));
    // A healthy workload has already replaced its failed pods.
    if (ref === owner && !known && pod.status?.phase === "Failed") continue;
    const worst = known && SEVERITY[known.tone] < SEVERITY[problem.tone] ? known : problem;
    problems.set(refKey(ref), { ...worst, ref, pods: ref === owner ? (known?.pods ?? 0) + 1 : 0 });
  }
  return sortBy(
    [...problems.values(), ...serviceProblems(inventory, now)],
    ({ tone, ref }) => `${SEVERITY[tone]}${refKey(ref)}`,
  );
}

import {
  evicts,
  localPvcs,
  planDrain,
  pvcsOf,
  type DrainOptions,
  type DrainStep,
  type LocalPvcs,
} from "../model/drain";
import { hasCode, isUnreachable, TOLERATED_ERRORS } from "../model/errors";
import { fieldEquals } from "../model/objects";
import { apiPath, BUILT_IN, defineResource } from "../model/resources";
import { withQuery } from "../model/routes";
import type { KubeNode, Pod, Pv } from "../model/types";
import { keyOf } from "../model/watch";
import { pause } from "./connection";
import { patch, request } from "./http";

const PVS = defineResource("v1", "PersistentVolume", "persistentvolumes", false);
const RETRY_INTERVAL_MS = 2000;
const TIMEOUT_MINUTES = 15;

export function cordon(node: string, unschedulable: boolean) {
  return patch(apiPath(BUILT_IN.nodes, "", node), { spec: { unschedulable } });
}

/** Requests an eviction. Returns the reason if a PodDisruptionBudget delays it. */
async function evict({ metadata: { namespace, name, uid } }: Pod, signal: AbortSignal): Promise<string> {
  const body = {
    apiVersion: "policy/v1",
    kind: "Eviction",
    metadata: { namespace, name },
    deleteOptions: { preconditions: { uid } },
  };
  try {
    await request(apiPath(BUILT_IN.pods, namespace, name, "eviction"), { method: "POST", body, signal });
  } catch (error) {
    if (hasCode(error, 429)) return (error as Error).message;
    if (!hasCode(error, 404, 409)) throw error;
  }
  return "";
}

const list = async <T>(path: string, signal: AbortSignal) => (await request<{ items: T[] }>(path, { signal })).items;

export async function findLocalPvcs(node: string, pods: Pod[], signal: AbortSignal): Promise<LocalPvcs> {
  if (pods.flatMap(pvcsOf).length === 0) return [];
  try {
    return localPvcs(node, await list<Pv>(apiPath(PVS), signal), await list<KubeNode>(apiPath(BUILT_IN.nodes), signal));
  } catch (error) {
    if (hasCode(error, 403)) return "unknown";
    throw error;
  }
}

/** Cordons a node, evicts its pods and waits until they are gone. Returns the plan that it followed. */
export async function drain(
  node: string,
  options: DrainOptions,
  signal: AbortSignal,
  onAttempt: (pod: Pod, refusal: string) => void,
): Promise<DrainStep[]> {
  const path = withQuery(apiPath(BUILT_IN.pods), { fieldSelector: fieldEquals("spec.nodeName", node) });
  await cordon(node, true);

  // Pods may have arrived between the preview and the cordon.
  const pods = await list<Pod>(path, signal);
  const plan = planDrain(pods, options, await findLocalPvcs(node, pods, signal));
  const blocked = plan.find(({ action }) => action === "blocked");
  if (blocked) throw new Error(`Pod ${keyOf(blocked.pod)} blocks the drain. ${blocked.reason}.`);

  let remaining = plan.filter(evicts).map(({ pod }) => pod);
  const uids = new Set(remaining.map((pod) => pod.metadata.uid));
  const deadline = Date.now() + TIMEOUT_MINUTES * 60_000;
  let errors = 0;
  while (remaining.length > 0) {
    if (Date.now() > deadline)
      throw new Error(`Pods remain after ${TIMEOUT_MINUTES} minutes. The node stays cordoned.`);
    try {
      for (const pod of remaining) {
        if (!pod.metadata.deletionTimestamp) onAttempt(pod, await evict(pod, signal));
      }
      await pause(RETRY_INTERVAL_MS, signal);
      remaining = (await list<Pod>(path, signal)).filter((pod) => uids.has(pod.metadata.uid));
      errors = 0;
    } catch (error) {
      if (!isUnreachable(error)) errors++;
      if (signal.aborted || errors > TOLERATED_ERRORS) throw error;
      await pause(RETRY_INTERVAL_MS, signal);
    }
  }
  return plan;
}

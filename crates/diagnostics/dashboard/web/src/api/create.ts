import { isStillCreated } from "../model/create";
import { hasCode, toError } from "../model/errors";
import { omit, textField, toJson, type Fields } from "../model/json";
import { apiPath, type Resource } from "../model/resources";
import { withQuery } from "../model/routes";
import type { KubeObject, Ref } from "../model/types";
import { pause } from "./connection";
import { discover } from "./discovery";
import { request, requestText } from "./http";

const CRD_WAIT_SECONDS = 10;

export interface CreateResult {
  /** Identifies the manifest, so that a retry skips what has been created. */
  key: string;
  ref: Ref;
  /** Set if this attempt or an earlier one created the object. */
  uid?: string;
  outcome: "Created" | "Valid" | "Not checked" | "Failed";
  message: string;
}

async function createOne(
  resource: Resource,
  manifest: Fields,
  ref: Ref,
  dryRun: boolean,
): Promise<Omit<CreateResult, "key">> {
  const path = withQuery(apiPath(resource, ref.namespace), { fieldValidation: "Strict", dryRun: dryRun && "All" });
  const body = { ...manifest, metadata: omit(manifest.metadata, ["resourceVersion"]) };
  const { text, warnings } = await requestText(path, { method: "POST", body });
  const { name, uid } = (JSON.parse(text) as Partial<KubeObject>).metadata ?? {};
  const result = { ref: { ...ref, name: name ?? "" }, message: warnings.join("\n") };
  return dryRun ? { ...result, outcome: "Valid" } : { ...result, uid, outcome: "Created" };
}

/** Checks an object that an earlier attempt created. Returns undefined if it has been deleted since. */
async function recheck(resource: Resource, earlier: CreateResult): Promise<CreateResult | undefined> {
  const { ref, uid = "" } = earlier;
  try {
    const live = await request(apiPath(resource, ref.namespace, ref.name));
    if (isStillCreated(uid, live)) return { ...earlier, outcome: "Created", message: "By an earlier attempt." };
  } catch (error) {
    const message = `An earlier attempt created it, but it cannot be read: ${toError(error).message}`;
    if (!hasCode(error, 404)) return { ...earlier, outcome: "Not checked", message };
  }
}

/** Creates the objects in order and continues after a failure, like kubectl create. */
export async function createAll(
  manifests: Fields[],
  defaultNamespace: string,
  dryRun: boolean,
  earlier: CreateResult[],
): Promise<CreateResult[]> {
  const results: CreateResult[] = [];
  let resources = await discover();
  for (const manifest of manifests) {
    const ref = {
      apiVersion: textField(manifest, "apiVersion"),
      kind: textField(manifest, "kind"),
      namespace: textField(manifest, "metadata", "namespace") || defaultNamespace,
      name: textField(manifest, "metadata", "name"),
    };
    const key = toJson([ref.namespace, manifest]);
    const previous = earlier.find(
      (result) => result.key === key && result.uid && !results.some(({ uid }) => uid === result.uid),
    );
    const accepted = manifests.filter((_, index) => results[index] && results[index].outcome !== "Failed");
    const newKind = accepted.some((other) => textField(other, "spec", "names", "kind") === ref.kind);
    const newNamespace = accepted.some(
      (other) => other.kind === "Namespace" && textField(other, "metadata", "name") === ref.namespace,
    );
    const served = () => resources.find(({ apiVersion, kind }) => apiVersion === ref.apiVersion && kind === ref.kind);
    try {
      for (let waited = 0; newKind && !dryRun && !served() && waited < CRD_WAIT_SECONDS; waited++) {
        await pause(1000);
        resources = await discover();
      }
      const resource = served();
      if (!resource) throw new Error(`The cluster does not serve kind ${ref.kind} in ${ref.apiVersion}.`);
      const done = previous && (await recheck(resource, previous));
      results.push(done ?? { key, ...(await createOne(resource, manifest, ref, dryRun)) });
    } catch (error) {
      if (dryRun && ((newKind && !served()) || (newNamespace && hasCode(error, 404)))) {
        results.push({ key, ref, outcome: "Not checked", message: "Its namespace or CRD must be created first." });
      } else {
        results.push({ key, ref, ...previous, outcome: "Failed", message: toError(error).message });
      }
    }
  }
  return results;
}

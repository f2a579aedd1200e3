import { equal, field, isFields, omit, textField, type Fields } from "./json.ts";

const SERVER_METADATA = ["managedFields", "resourceVersion", "generation", "creationTimestamp", "uid", "selfLink"];

/** kubectl's copy of the whole object. The editor hides it and leaves it unchanged. */
export const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";

/** Removes the fields that the cluster maintains, so that a status update is not a conflict. */
export function editable(object: Fields): Fields {
  const metadata = omit(object.metadata, [...SERVER_METADATA, "annotations"]);
  const annotations = omit(field(object, "metadata", "annotations"), [LAST_APPLIED]);
  if (Object.keys(annotations).length > 0) metadata.annotations = annotations;
  return { ...omit(object, ["status"]), metadata };
}

/** Builds an update that succeeds only if `latest` is still the stored version. */
export function updateBody(edited: Fields, latest: Fields): Fields {
  const metadata = omit(edited.metadata, SERVER_METADATA);
  metadata.resourceVersion = field(latest, "metadata", "resourceVersion");
  const annotations = metadata.annotations ?? {};
  const applied = field(latest, "metadata", "annotations", LAST_APPLIED);
  if (applied && isFields(annotations)) metadata.annotations = { [LAST_APPLIED]: applied, ...annotations };
  // Omitting the status would clear it in a custom resource that has no status subresource.
  return { status: latest.status, ...edited, metadata };
}

const nameOf = (item: unknown) => textField(item, "name");
const byName = (list: unknown[]) => Object.fromEntries(list.map((item) => [nameOf(item), item]));

function isNamedList(value: unknown): value is unknown[] {
  return Array.isArray(value) && value.every(nameOf) && new Set(value.map(nameOf)).size === value.length;
}

/** Merges two changes of `base`. Where both changed a field, `mine` wins and the path is listed in `overlaps`. */
export function mergeEdits(base: Fields, mine: Fields, theirs: Fields): { merged: Fields; overlaps: string[] } {
  const overlaps: string[] = [];

  function mergeFields(base: unknown, mine: Fields, theirs: Fields, path: string[]): Fields {
    const entries = Object.keys({ ...mine, ...theirs }).map(
      (key) => [key, merge(field(base, key), field(mine, key), field(theirs, key), [...path, key])] as const,
    );
    return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
  }

  function merge(base: unknown, mine: unknown, theirs: unknown, path: string[]): unknown {
    if (equal(base, mine)) return theirs;
    if (equal(base, theirs) || equal(mine, theirs)) return mine;
    if (isFields(mine) && isFields(theirs)) return mergeFields(base, mine, theirs, path);
    const list = base ?? [];
    if (isNamedList(list) && isNamedList(mine) && isNamedList(theirs)) {
      const items = mergeFields(byName(list), byName(mine), byName(theirs), path);
      const order = equal(list.map(nameOf), mine.map(nameOf)) ? [...theirs, ...mine] : [...mine, ...theirs];
      return [...new Set(order.map(nameOf))].flatMap((name) => field(items, name) ?? []);
    }
    overlaps.push(path.join("."));
    return mine;
  }

  return { merged: mergeFields(base, mine, theirs, []), overlaps };
}

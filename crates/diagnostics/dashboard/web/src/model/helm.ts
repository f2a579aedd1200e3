/** The fields of a timeline's change that tell which Helm operation made it. */
export interface Write {
  operation: string;
  kind: string;
  namespace?: string;
  name: string;
  user: string | null;
  manager: string | null;
  fields?: { path: string }[];
}

/** A change, or the creation of a Helm release record together with the changes of that operation. */
export interface Entry<T> {
  change: T;
  helm?: { release: string; revision: number; members: T[] };
}

function recordOf({ kind, name }: Write) {
  const [, release, revision] = /^sh\.helm\.release\.v1\.(.+)\.v(\d+)$/.exec(name) ?? [];
  return release && ["Secret", "ConfigMap"].includes(kind) ? { release, revision: Number(revision) } : undefined;
}

/** Makes one entry of each finished install, upgrade or rollback, by the rules of `coxswain history`. Oldest first. */
export function groupByHelm<T extends Write>(changes: T[]): Entry<T>[] {
  const entries: Entry<T>[] = changes.map((change) => ({ change }));
  const hidden = new Set<T>();
  const candidates = new Map<T, Entry<T>[]>();
  entries.forEach((entry, start) => {
    const first = entry.change;
    const record = first.operation === "Created" && recordOf(first);
    if (!record) return;
    const isOwn = (change: T) => change.namespace === first.namespace && recordOf(change)?.release === record.release;
    const isEnd = ({ name, fields = [] }: T) =>
      name === first.name && fields.some(({ path }) => path === "metadata.labels.status");
    const rest = changes.slice(start + 1);
    const end = rest.findIndex((change) => isOwn(change) && (isEnd(change) || change.operation === "Created"));
    if (rest[end]?.operation !== "Updated") return;
    entry.helm = { ...record, members: [] };
    // Helm first deletes the records that exceed --history-max.
    for (const change of changes.slice(0, start).reverse()) {
      if (!isOwn(change) || change.operation !== "Deleted" || record.revision === 1) break;
      hidden.add(change);
    }
    for (const change of rest.slice(0, end + 1)) {
      // Creations and deletions have no field manager.
      const isHelms = change.manager
        ? /^helm/i.test(change.manager)
        : !change.namespace || change.namespace === first.namespace;
      if (isOwn(change)) hidden.add(change);
      else if (isHelms && change.user === first.user && !recordOf(change))
        candidates.set(change, [...(candidates.get(change) ?? []), entry]);
    }
  });
  for (const [change, all] of candidates) {
    // Among operations that ran at the same time, the namespace and name decide.
    const isNamed = ({ change: { namespace }, helm }: Entry<T>) =>
      namespace === change.namespace && helm && change.name.includes(helm.release);
    const [only, other] = all.length > 1 ? all.filter(isNamed) : all;
    if (!only || other) continue;
    only.helm?.members.push(change);
    hidden.add(change);
  }
  return entries.filter(({ change }) => !hidden.has(change));
}

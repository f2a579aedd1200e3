import { segment, type Resource } from "./resources.ts";

export type Params = Record<string, string | number | boolean | undefined>;

const PAGES = ["topology", "timeline", "forwards", "create", "kinds"] as const;

export type Route =
  | { page: "overview" | (typeof PAGES)[number] | "unknown" }
  | { page: "list"; resource: string }
  | { page: "object"; resource: string; namespace: string; name: string };

const CLUSTER_SCOPE = "_";

export function parseRoute(path: string): Route {
  try {
    const [page, resource, namespace, name, extra] = path.split("/").filter(Boolean).map(decodeURIComponent);
    if (!page) return { page: "overview" };
    const known = PAGES.find((name) => name === page);
    if (known && !resource) return { page: known };
    if (page === "r" && resource && !namespace) return { page: "list", resource };
    if (page === "r" && resource && namespace && name && !extra) {
      return { page: "object", resource, namespace: namespace === CLUSTER_SCOPE ? "" : namespace, name };
    }
  } catch {
    // The path has an invalid escape.
  }
  return { page: "unknown" };
}

/** Appends the parameters that have a value. */
export function withQuery(path: string, params: Params): string {
  const entries = Object.entries(params).filter(([, value]) => value);
  const query = new URLSearchParams(entries.map(([key, value]) => [key, String(value)])).toString();
  return query ? `${path}?${query}` : path;
}

export const listRoute = (resource: Resource) => `/r/${segment(resource.id)}`;

export function objectRoute(resource: Resource, namespace: string | undefined, name: string): string {
  return `${listRoute(resource)}/${segment((resource.namespaced && namespace) || CLUSTER_SCOPE)}/${segment(name)}`;
}

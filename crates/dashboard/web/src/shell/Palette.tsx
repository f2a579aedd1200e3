import { useState } from "react";
import { navigate } from "wouter/use-browser-location";
import { Picker, type Choice } from "../components/Picker";
import { useDiscovery, useResources } from "../hooks/discovery";
import { useRows } from "../hooks/lists";
import { useNamespace } from "../hooks/url";
import { BUILT_IN, pluralTitle, type Resource } from "../model/resources";
import { listRoute, objectRoute, withQuery } from "../model/routes";
import { matcher, sortBy } from "../model/table";
import { DESTINATIONS } from "./navigation";

const MIN_OBJECT_QUERY_LENGTH = 2;

function useObjectChoices(resource: Resource, query: string): Choice[] {
  const namespace = useNamespace();
  const matches = matcher(query);
  return useRows(resource, query.length >= MIN_OBJECT_QUERY_LENGTH ? { namespace } : undefined)
    .items.filter(({ metadata }) => matches(metadata.name))
    .map(({ metadata: { namespace, name } }) => ({
      label: name,
      detail: namespace ? `${resource.kind} in ${namespace}` : resource.kind,
      choose: () => navigate(objectRoute(resource, namespace, name)),
    }));
}

/** Exact matches come first, then prefixes. */
function rank(names: string[], word: string): number {
  if (names.includes(word)) return 0;
  return names.some((name) => name.startsWith(word)) ? 1 : 2;
}

export function Palette({ onClose }: { onClose: () => void }) {
  useDiscovery();
  const ns = useNamespace();
  const [query, setQuery] = useState("");
  const word = query.trim().toLowerCase();
  const pages = [
    ...DESTINATIONS.filter(({ kind }) => !kind).map(({ title, route }) => ({
      label: title,
      detail: "Page",
      route,
      names: [title.toLowerCase()],
    })),
    ...useResources().map((resource) => ({
      label: pluralTitle(resource),
      detail: resource.apiVersion,
      route: listRoute(resource),
      names: [resource.id, resource.plural, resource.kind.toLowerCase(), ...(resource.shortNames ?? [])],
    })),
  ].filter(({ names }) => names.some((name) => name.includes(word)));
  const choices: (Choice & { names?: string[] })[] = [
    ...pages.map((page) => ({
      ...page,
      choose: () => navigate(withQuery(page.route, { ns })),
    })),
    ...useObjectChoices(BUILT_IN.deployments, word),
    ...useObjectChoices(BUILT_IN.statefulSets, word),
    ...useObjectChoices(BUILT_IN.daemonSets, word),
    ...useObjectChoices(BUILT_IN.services, word),
    ...useObjectChoices(BUILT_IN.nodes, word),
    ...useObjectChoices(BUILT_IN.pods, word),
  ];
  return (
    <Picker
      title="Go to"
      placeholder="Kind, workload, Service, node or pod"
      query={query}
      onQuery={setQuery}
      choices={sortBy(choices, ({ label, names = [label] }) => rank(names, word))}
      onClose={onClose}
    />
  );
}

import { useState } from "react";
import { navigate } from "wouter/use-browser-location";
import { session } from "../api/session";
import { save } from "../api/storage";
import { Picker } from "../components/Picker";
import { setCreateNamespace } from "../hooks/drafts";
import { useRows } from "../hooks/lists";
import { setParam, useNamespace } from "../hooks/url";
import { BUILT_IN, segment } from "../model/resources";
import { parseRoute, withQuery } from "../model/routes";

const DNS_LABEL = /^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$/;

export function NamespacePicker({ restricted, onClose }: { restricted: boolean; onClose: () => void }) {
  const current = useNamespace();
  const [query, setQuery] = useState("");
  const { items, phase } = useRows(BUILT_IN.namespaces, {});
  const typed = query.trim().toLowerCase();

  function choose(ns: string) {
    if (restricted) save("namespace", ns);
    const route = parseRoute(location.pathname);
    if (route.page === "create" && ns) setCreateNamespace(ns);
    if (route.page === "object") navigate(withQuery(`/r/${segment(route.resource)}`, { ns }));
    else setParam("ns", ns, false);
  }

  // Without the list of namespaces, any valid name can be entered.
  const names =
    items.length > 0
      ? items.map((row) => row.metadata.name).sort()
      : [typed, current, session.get().namespace ?? ""].filter((name) => DNS_LABEL.test(name));
  const choices = [...new Set(restricted ? names : ["", ...names])]
    .map((name) => ({
      label: name || "All namespaces",
      detail: name === current ? "Current" : "",
      choose: () => choose(name),
    }))
    .filter(({ label }) => label.toLowerCase().includes(typed))
    .sort((a, b) => Number(b.label === typed) - Number(a.label === typed));
  const placeholder = phase === "failed" ? "Namespaces cannot be listed. Type a name." : "Find a namespace";
  return (
    <Picker
      title="Namespace"
      placeholder={placeholder}
      query={query}
      onQuery={setQuery}
      choices={choices}
      onClose={onClose}
    />
  );
}

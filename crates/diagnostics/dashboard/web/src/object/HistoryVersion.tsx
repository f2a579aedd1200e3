import { useMutation } from "@tanstack/react-query";
import { Undo2 } from "lucide-react";
import { useMemo, useState, type ReactNode } from "react";
import { navigate } from "wouter/use-browser-location";
import { readExact } from "../api/update";
import { Age } from "../components/Age";
import { Badge } from "../components/Badge";
import { Button } from "../components/Button";
import { Diff } from "../components/Diff";
import { toast } from "../components/Toast";
import { useCan } from "../hooks/access";
import { appendToCreateDraft, CREATE_DRAFT, setDraft, useDraft } from "../hooks/drafts";
import { editable } from "../model/edit";
import { textField, type Fields } from "../model/json";
import { restorable } from "../model/restore";
import { withQuery } from "../model/routes";
import { toYaml } from "../model/yaml";
import type { ObjectAddress } from "./props";

const TITLES = {
  Earliest: "Earliest known version",
  Updated: "Updated",
  Unrecorded: "Unrecorded changes",
  Deleted: "Deleted",
};

export interface Version {
  resourceVersion: string;
  time: string | null;
  manager: string | null;
  operation: keyof typeof TITLES;
  object: Fields;
}

/** Opens a version in the editor, where it is reviewed before anything changes. */
export function RestoreButton({
  resource,
  path,
  route,
  version,
  exists,
}: ObjectAddress & { version: Version; exists: boolean }) {
  const namespace = textField(version.object, "metadata", "namespace");
  const allowed = useCan(exists ? "update" : "create", resource, {
    namespace,
    name: textField(version.object, "metadata", "name"),
  });
  const editing = useDraft(route) !== undefined && exists;
  const restore = useMutation({
    mutationFn: async () => {
      const live = exists ? await readExact(path) : undefined;
      const text = toYaml(restorable(version.object, live));
      if (live) setDraft(route, { base: toYaml(editable(live)), text });
      else appendToCreateDraft(text, namespace);
      navigate(exists ? withQuery(route, { tab: "yaml" }) : withQuery(CREATE_DRAFT, { ns: namespace }));
    },
    onError: (error) => toast(error.message),
  });
  return (
    <Button
      icon={Undo2}
      disabled={!allowed || editing}
      title={editing ? "Apply or discard your unsaved edits first" : undefined}
      onClick={() => restore.mutate()}
    >
      Restore in editor
    </Button>
  );
}

interface Props {
  version: Version;
  previous?: Version;
  current: boolean;
  children: ReactNode;
}

export function HistoryVersion({ version, previous, current, children }: Props) {
  const { operation, manager, time, resourceVersion } = version;
  const [expanded, setExpanded] = useState(operation === "Deleted");
  const text = useMemo(() => toYaml(version.object), [version]);
  const before = useMemo(() => previous && toYaml(previous.object), [previous]);
  const changed = operation === "Updated" || operation === "Unrecorded";
  return (
    <li>
      <section className="card" aria-label={`Version ${resourceVersion}`}>
        <header>
          <div className="row">
            <h2>{TITLES[operation]}</h2>
            {manager && (
              <span>
                by <code>{manager}</code>
              </span>
            )}
            <span className="muted">
              <Age time={time} suffix=" ago" />
            </span>
            {current && <Badge tone="ok" label="Current" />}
          </div>
          <div className="row">
            <small>Version {resourceVersion}</small>
            <Button aria-expanded={expanded} onClick={() => setExpanded(!expanded)}>
              {expanded ? "Hide YAML" : "Show YAML"}
            </Button>
            {children}
          </div>
        </header>
        {expanded ? <pre className="code">{text}</pre> : changed && before && <Diff before={before} after={text} />}
      </section>
    </li>
  );
}

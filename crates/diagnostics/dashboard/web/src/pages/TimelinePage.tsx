import { useQuery } from "@tanstack/react-query";
import { History } from "lucide-react";
import { useState } from "react";
import { request } from "../api/http";
import { Age } from "../components/Age";
import { Badge } from "../components/Badge";
import { Button } from "../components/Button";
import { HistoryFailure } from "../components/HistoryFailure";
import { Checkbox, FilterInput, Select } from "../components/inputs";
import { PageHeader, SimpleTable } from "../components/layout";
import { ObjectLink } from "../components/ObjectLink";
import { Empty, Loading, Notice } from "../components/states";
import { setParam, useFilter, useNamespace, useParam } from "../hooks/url";
import { groupByHelm, type Entry } from "../model/helm";
import { printable, printableLines } from "../model/logs";
import { count } from "../model/quantity";
import { apiPath, defineResource } from "../model/resources";
import { withQuery } from "../model/routes";
import { matcher } from "../model/table";
import { formatAge, parseAge } from "../model/time";
import type { Ref } from "../model/types";

const TIMELINE = defineResource("history.coxswain.io/v1", "Timeline", "timeline");
const TONES = { Created: "ok", Updated: "neutral", Terminating: "warning", Deleted: "error" } as const;
const REFRESH_INTERVAL_MS = 10_000;
const MAX_CHANGES = 2000;
const PAGE_SIZE = 100;

interface Change extends Ref {
  time: string;
  resourceVersion: string;
  operation: keyof typeof TONES;
  uid: string;
  user: string | null;
  manager: string | null;
  fields?: { path: string; before: string | null; after: string | null }[];
  omittedFields?: number;
}

interface Timeline {
  retentionSeconds: number;
  warnings: string[];
  /** Oldest first. */
  changes: Change[];
}

const keyOf = ({ uid, resourceVersion, operation }: Change) => uid + resourceVersion + operation;

const searchText = ({ operation, kind, namespace, name, user, manager, fields = [] }: Change) =>
  [operation, `${kind}/${name}`, namespace, user, manager, ...fields.flatMap(Object.values)].join(" ").toLowerCase();

function entryText({ change, helm }: Entry<Change>) {
  return [helm ? "helm release" : "", ...[change, ...(helm?.members ?? [])].map(searchText)].join(" ");
}

function ChangedObject({ change, showNamespace }: { change: Change; showNamespace: boolean }) {
  const { namespace, fields = [], omittedFields = 0 } = change;
  return (
    <>
      <ObjectLink to={change} tab="history" /> {showNamespace && namespace && <small>in {namespace}</small>}
      <ul className="changed-fields">
        {fields.map(({ path, before, after }, index) => (
          <li key={index}>
            <span className="muted">{printable(path)}</span> {before !== null && <del>{printableLines(before)}</del>}
            {before !== null && after !== null && " → "}
            {after !== null && <ins>{printableLines(after)}</ins>}
          </li>
        ))}
      </ul>
      {omittedFields > 0 && <small>and {count(omittedFields, "more field")}</small>}
    </>
  );
}

function ChangeRow({ change, helm }: Entry<Change>) {
  const { time, operation, namespace, user, manager } = change;
  const allNamespaces = useNamespace() === "";
  return (
    <tr>
      <td className="muted">
        <Age time={time} suffix=" ago" />
      </td>
      <td>{helm ? <Badge tone="neutral" label="Helm" /> : <Badge tone={TONES[operation]} label={operation} />}</td>
      <td className="prose">
        {helm ? (
          <>
            <strong>
              Release {helm.release}, revision {helm.revision}
            </strong>{" "}
            {allNamespaces && <small>in {namespace}</small>}
            {helm.members.map((member) => (
              <div key={keyOf(member)}>
                <span className="muted">{member.operation}</span>{" "}
                <ChangedObject change={member} showNamespace={member.namespace !== namespace} />
              </div>
            ))}
          </>
        ) : (
          <ChangedObject change={change} showNamespace={allNamespaces} />
        )}
      </td>
      <td title={user ?? undefined}>
        {user?.replace(/^system:(?=serviceaccount:)/, "") ?? <span className="muted">Unknown</span>}
        <br />
        <small>{manager}</small>
      </td>
    </tr>
  );
}

function Changes({ path, filter }: { path: string; filter: string }) {
  const [limit, setLimit] = useState(PAGE_SIZE);
  const { data, error } = useQuery({
    queryKey: ["timeline", path],
    queryFn: ({ signal }) => request<Timeline>(path, { signal }),
    refetchInterval: REFRESH_INTERVAL_MS,
  });
  if (error) return <HistoryFailure error={error} title="The timeline is not available" missing="timeline" />;
  if (!data) return <Loading />;
  const matches = matcher(filter);
  const changes = groupByHelm(data.changes)
    .filter((entry) => matches(entryText(entry)))
    .reverse();
  return (
    <>
      {data.warnings.map((warning) => (
        <Notice key={warning} tone="warning">
          {warning}
        </Notice>
      ))}
      <p className="muted">
        Changes are kept for up to {formatAge(data.retentionSeconds * 1000)}. Open an object to compare or restore its
        versions.
      </p>
      <div className="card">
        {changes.length === 0 ? (
          <Empty icon={History} title={data.changes.length > 0 ? "No matches" : "No changes"} />
        ) : (
          <SimpleTable headings={["When", "Change", "Object", "User"]}>
            {changes.slice(0, limit).map((entry) => (
              <ChangeRow key={keyOf(entry.change)} {...entry} />
            ))}
          </SimpleTable>
        )}
        {changes.length > limit && (
          <footer>
            <Button variant="quiet" onClick={() => setLimit(limit + PAGE_SIZE)}>
              Show older changes
            </Button>
          </footer>
        )}
      </div>
    </>
  );
}

export default function TimelinePage() {
  const namespace = useNamespace();
  const [filter, setFilter] = useFilter();
  const since = useParam("since");
  const controllers = useParam("controllers") !== "";
  const query = { sinceSeconds: (parseAge(since) ?? 0) / 1000, controllers, limit: MAX_CHANGES };
  return (
    <>
      <PageHeader title="Timeline" detail={namespace ? `Namespace ${namespace}` : "All namespaces"}>
        <Checkbox
          label="Include controllers"
          value={controllers}
          onChange={(checked) => setParam("controllers", checked ? "1" : "")}
        />
        <Select
          label="Since"
          all="Any time"
          options={["5m", "15m", "1h", "6h"]}
          value={since}
          onChange={(value) => setParam("since", value)}
        />
        <FilterInput label="Filter" value={filter} onChange={setFilter} />
      </PageHeader>
      <Changes path={withQuery(apiPath(TIMELINE, namespace), query)} filter={filter} />
    </>
  );
}

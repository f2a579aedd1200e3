import { ChevronRight, SearchX } from "lucide-react";
import { lazy, useState } from "react";
import { Link } from "wouter";
import { Actions } from "../actions/Actions";
import { Badge } from "../components/Badge";
import { Boundary } from "../components/Boundary";
import { Button } from "../components/Button";
import { PageHeader } from "../components/layout";
import { Empty, Failure, Loading } from "../components/states";
import { useDraft } from "../hooks/drafts";
import { useObject } from "../hooks/lists";
import { setParam, useNamespace, useParam } from "../hooks/url";
import { healthOf } from "../model/health";
import { podSelectorOf } from "../model/objects";
import { apiPath, pluralTitle, type Resource } from "../model/resources";
import { restoreCommand } from "../model/restore";
import { listRoute, objectRoute, withQuery } from "../model/routes";
import { EventsTab } from "./EventsTab";
import { LogsTab } from "./logs/LogsTab";
import { RestoreNotice } from "./RestoreNotice";
import { SummaryTab } from "./summary/SummaryTab";
import { Tabs } from "./Tabs";
import { WhyTab } from "./WhyTab";

const HistoryTab = lazy(() => import("./HistoryTab"));
const YamlTab = lazy(() => import("./yaml/YamlTab"));
const OrphanedDraft = lazy(() => import("./yaml/OrphanedDraft"));
const TerminalTab = lazy(() => import("./terminal/TerminalTab"));

const selectTab = (tab: string) => setParam("tab", tab.toLowerCase());

function Breadcrumb({ resource, namespace }: { resource: Resource; namespace: string }) {
  const ns = useNamespace();
  return (
    <nav className="breadcrumb" aria-label="Breadcrumb">
      <Link href={withQuery(listRoute(resource), { ns })}>{pluralTitle(resource)}</Link>
      {namespace && (
        <>
          <ChevronRight />
          <Link href={withQuery(listRoute(resource), { ns: namespace })}>{namespace}</Link>
        </>
      )}
    </nav>
  );
}

export default function ObjectPage({
  resource,
  namespace,
  name,
}: {
  resource: Resource;
  namespace: string;
  name: string;
}) {
  const { object, loading, error } = useObject(resource, namespace, name);
  const address = { resource, path: apiPath(resource, namespace, name), route: objectRoute(resource, namespace, name) };
  const draft = useDraft(address.route);
  const hasPods = object && (resource.id === "pods" || podSelectorOf(object));
  const tabs = ["Summary", "Why", "Events", "History", "YAML", ...(hasPods ? ["Logs", "Terminal"] : [])];
  const restore = !object && !loading && !error && restoreCommand(resource.id, namespace, name);
  const param = useParam("tab");
  const tab = tabs.find((tab) => tab.toLowerCase() === param) ?? "Summary";
  // The shell keeps running while other tabs are shown.
  const [terminalOpened, setTerminalOpened] = useState(false);
  if (tab === "Terminal" && !terminalOpened) setTerminalOpened(true);

  function content() {
    if (loading) return <Loading />;
    if (!object && draft && tab === "YAML")
      return <OrphanedDraft route={address.route} namespace={namespace} draft={draft} error={error} />;
    if (!object && error) return <Failure error={error} />;
    if (tab === "History") return <HistoryTab {...address} object={object} />;
    if (!object)
      return (
        <Empty icon={SearchX} title={`${resource.kind} not found`}>
          <p>If it was deleted recently, its last version is in the history.</p>
          <Button onClick={() => selectTab("History")}>Show history</Button>
        </Empty>
      );
    const Content = { Summary: SummaryTab, Why: WhyTab, Events: EventsTab, YAML: YamlTab, Logs: LogsTab }[tab];
    return Content && <Content key={object.metadata.uid} {...address} object={object} />;
  }

  return (
    <>
      <Breadcrumb resource={resource} namespace={namespace} />
      <PageHeader title={name} detail={object && <Badge {...healthOf(object)} />}>
        {object && <Actions key={object.metadata.uid} {...address} object={object} />}
      </PageHeader>
      <Tabs tabs={tabs} selected={tab} onSelect={selectTab} />
      <div className="tab-panel" role="tabpanel" aria-label={tab}>
        {restore && <RestoreNotice command={restore} />}
        <Boundary key={tab}>{content()}</Boundary>
        {object && terminalOpened && (
          <div className="tab-panel" hidden={tab !== "Terminal"}>
            <Boundary>
              <TerminalTab object={object} />
            </Boundary>
          </div>
        )}
      </div>
    </>
  );
}

import { Download, Lock, ScrollText } from "lucide-react";
import { useMemo, useState } from "react";
import { IconButton } from "../../components/Button";
import { Checkbox, FilterInput, Select } from "../../components/inputs";
import { Empty, Failure, Loading, Notice } from "../../components/states";
import { useCan } from "../../hooks/access";
import { usePods } from "../../hooks/lists";
import { useStore } from "../../hooks/store";
import { useFilter } from "../../hooks/url";
import { MAX_LOG_LINES, type LogLine } from "../../model/logs";
import { containerStatuses } from "../../model/objects";
import { count } from "../../model/quantity";
import { BUILT_IN } from "../../model/resources";
import { matcher } from "../../model/table";
import type { ObjectProps } from "../props";
import { LogBuffer } from "./LogBuffer";
import { LogLines } from "./LogLines";
import { LogSource } from "./LogSource";

const MAX_CONTAINERS = 20;

function download(name: string, lines: LogLine[]) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(
    new Blob(lines.map(({ time, pod, container, text }) => `${time} ${pod}/${container} ${text}\n`)),
  );
  link.download = `${name}.log`;
  link.click();
  URL.revokeObjectURL(link.href);
}

export function LogsTab({ resource, object }: ObjectProps) {
  const { items: pods, phase, error } = usePods(object);
  const isPod = resource.id === "pods";
  const allowed = useCan(
    "get",
    BUILT_IN.pods,
    isPod ? object.metadata : { namespace: object.metadata.namespace },
    "log",
  );
  const [selection, setSelection] = useState(() => ({
    pod: "",
    container: "",
    previous: false,
    buffer: new LogBuffer([]),
  }));
  const [filter, setFilter] = useFilter();
  const [wrap, setWrap] = useState(true);
  const [timestamps, setTimestamps] = useState(false);
  const { previous, buffer } = selection;
  const all = useStore(buffer);
  const lines = useMemo(() => {
    const matches = matcher(filter);
    return filter ? all.filter(({ text }) => matches(text.toLowerCase())) : all;
  }, [all, filter]);

  if (allowed === false)
    return (
      <Empty icon={Lock} title="Access denied" role="alert">
        <p>Reading logs needs the get permission on pods/log.</p>
      </Empty>
    );
  if (phase === "failed" && error) return <Failure error={error} />;
  if (phase === "loading") return <Loading />;

  const select = (change: Partial<typeof selection>) =>
    setSelection({ ...selection, ...change, buffer: new LogBuffer([]) });
  const selectionKey = [selection.pod, selection.container, previous].join();
  const containers = pods.flatMap((pod) => containerStatuses(pod).map((status) => ({ pod, status })));
  const sources = containers
    .filter(
      ({ pod, status }) =>
        ["", pod.metadata.name].includes(selection.pod) && ["", status.name].includes(selection.container),
    )
    .filter(({ status }) => status.lastState?.terminated || (!previous && !status.state?.waiting));

  function emptyReason() {
    if (all.length > 0) return "No line matches the filter.";
    if (sources.length > 0) return "New output appears here automatically.";
    return previous ? "No container has restarted." : "No container has started yet.";
  }

  return (
    <>
      <div className="row">
        {!isPod && (
          <Select
            label="Pod"
            all="All pods"
            options={pods.map((pod) => pod.metadata.name)}
            value={selection.pod}
            onChange={(pod) => select({ pod })}
          />
        )}
        <Select
          label="Container"
          all="All containers"
          options={containers.map(({ status }) => status.name)}
          value={selection.container}
          onChange={(container) => select({ container })}
        />
        <Checkbox label="Previous" value={previous} onChange={(previous) => select({ previous })} />
        <Checkbox label="Timestamps" value={timestamps} onChange={setTimestamps} />
        <Checkbox label="Wrap" value={wrap} onChange={setWrap} />
        <span className="grow" />
        <small>
          {all.length === MAX_LOG_LINES && "Last "}
          {count(lines.length, "line")}
        </small>
        <FilterInput label="Filter lines" value={filter} onChange={setFilter} />
        <IconButton
          icon={Download}
          label="Download these lines"
          disabled={lines.length === 0}
          onClick={() => download(object.metadata.name, lines)}
        />
      </div>
      {sources.length > MAX_CONTAINERS && (
        <Notice tone="neutral">
          Following {MAX_CONTAINERS} of {sources.length} containers. Choose a pod to see the others.
        </Notice>
      )}
      {sources.slice(0, MAX_CONTAINERS).map(({ pod, status }) => (
        <LogSource
          key={[selectionKey, pod.metadata.uid, status.name].join()}
          pod={pod}
          status={status}
          previous={previous}
          buffer={buffer}
        />
      ))}
      <div className="card fill">
        {lines.length > 0 ? (
          <LogLines key={filter} lines={lines} wrap={wrap} timestamps={timestamps} />
        ) : (
          <Empty icon={ScrollText} title="No log lines">
            <p>{emptyReason()}</p>
          </Empty>
        )}
      </div>
    </>
  );
}

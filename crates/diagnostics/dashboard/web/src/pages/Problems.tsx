import { useQuery } from "@tanstack/react-query";
import { ChevronDown, ChevronRight, ChevronUp, CircleCheck, RefreshCw, TriangleAlert } from "lucide-react";
import { createElement, useState } from "react";
import { scan, type Finding, type Report } from "../api/why";
import { Age } from "../components/Age";
import { Badge } from "../components/Badge";
import { Button, IconButton } from "../components/Button";
import { FindingFacts, NotChecked } from "../components/diagnosis";
import { Card } from "../components/layout";
import { ObjectLink } from "../components/ObjectLink";
import { Empty, Failure, Loading } from "../components/states";
import { groupBy, refKey } from "../model/objects";
import { count } from "../model/quantity";
import { subjectOf } from "../model/subject";
import { kindIcon } from "../shell/navigation";

const FIRST_PAGE_SIZE = 6;
const PAGE_SIZE = 50;
const SCAN_INTERVAL_MS = 20_000;

function ProblemRow({ finding, suspected }: { finding: Finding; suspected: boolean }) {
  const [open, setOpen] = useState(false);
  const { affects, cause, summary } = finding;
  const ref = subjectOf(finding);
  const tone = suspected ? "warning" : "error";
  return (
    <li>
      <div className="problem-row">
        <ObjectLink to={ref} tab="why" className={`problem grow ${tone}`}>
          {createElement(kindIcon(ref.kind))}
          <div className="truncate">
            <strong>{ref.name}</strong>
            <br />
            <small>{[ref.kind, ref.namespace].filter(Boolean).join(" · ")}</small>
          </div>
          <div className="truncate">
            <Badge tone={tone} label={cause} />
          </div>
          <p title={summary}>
            {suspected && <strong>Suspected: </strong>}
            {summary} {affects.length > 1 && <small>(affects {count(affects.length, "object")})</small>}
          </p>
          <span className="more">
            Why
            <ChevronRight />
          </span>
        </ObjectLink>
        <IconButton
          icon={open ? ChevronUp : ChevronDown}
          label="Evidence and fix"
          aria-expanded={open}
          onClick={() => setOpen(!open)}
        />
      </div>
      {open && <FindingFacts finding={finding} />}
    </li>
  );
}

function Findings({ report }: { report: Report }) {
  const [limit, setLimit] = useState(FIRST_PAGE_SIZE);
  const all = [...report.findings, ...report.suspicions];
  // The keys keep a row expanded across scans.
  const rows = [...groupBy(all.slice(0, limit), (finding) => finding.cause + refKey(subjectOf(finding)))].flatMap(
    ([key, group]) =>
      group.map((finding, index) => (
        <ProblemRow key={key + index} finding={finding} suspected={report.suspicions.includes(finding)} />
      )),
  );
  const healthy = report.verdict === "Healthy";
  return (
    <>
      {all.length === 0 && (
        <Empty
          icon={healthy ? CircleCheck : TriangleAlert}
          title={healthy ? "No problems found" : "The scan is inconclusive"}
        >
          {!healthy && <p>{report.summary}</p>}
        </Empty>
      )}
      <ul className="divided">{rows}</ul>
      {all.length > limit && (
        <footer>
          <Button variant="quiet" onClick={() => setLimit(limit + PAGE_SIZE)}>
            Show {Math.min(PAGE_SIZE, all.length - limit)} more
          </Button>
        </footer>
      )}
      <footer>
        {report.notes.map((note, index) => (
          <p key={index} className="padded muted">
            {note}
          </p>
        ))}
        <NotChecked {...report} />
      </footer>
    </>
  );
}

/** Shows the scan of `coxswain why`. */
export function Problems({ namespace }: { namespace: string }) {
  const { data, error, refetch, isFetching, dataUpdatedAt } = useQuery({
    queryKey: ["scan", namespace],
    queryFn: ({ signal }) => scan(namespace, signal),
    refetchInterval: SCAN_INTERVAL_MS,
    gcTime: SCAN_INTERVAL_MS,
  });
  const aside = (
    <div className="row">
      {data && !error && (
        <small>
          {count(data.findings.length, "cause")} · {count(data.suspicions.length, "suspicion")} ·{" "}
          <Age time={dataUpdatedAt} suffix=" ago" />
        </small>
      )}
      <IconButton icon={RefreshCw} label="Scan again" disabled={isFetching} onClick={() => void refetch()} />
    </div>
  );
  return (
    <Card title="Problems" aside={aside}>
      {error ? <Failure error={error} /> : data ? <Findings report={data} /> : <Loading />}
    </Card>
  );
}

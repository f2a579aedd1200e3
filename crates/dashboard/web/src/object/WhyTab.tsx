import { ChevronRight, RefreshCw } from "lucide-react";
import { Fragment, useState } from "react";
import type { Finding, Report } from "../api/why";
import { Badge } from "../components/Badge";
import { Button } from "../components/Button";
import { CopyButton } from "../components/CopyButton";
import { Card, Facts } from "../components/layout";
import { ObjectLink, ObjectLinks } from "../components/ObjectLink";
import { Failure, Loading, Notice } from "../components/states";
import { setParam, useParam } from "../hooks/url";
import { useWhy } from "../hooks/why";
import { printable } from "../model/logs";
import { refOf } from "../model/objects";
import type { ObjectProps } from "./props";

const REFRESH_INTERVAL_MS = 5000;
const TONES = { Healthy: "ok", Problem: "error", Unknown: "warning" } as const;

function FindingCard({
  finding: { summary, cause, path, evidence, logs, fix, command, alsoAffects },
}: {
  finding: Finding;
}) {
  return (
    <Card title={summary} aside={<Badge tone="error" label={cause} />}>
      <Facts
        facts={[
          [
            "Where",
            <span className="row">
              {path.map((ref, index) => (
                <Fragment key={index}>
                  {index > 0 && <ChevronRight />}
                  <ObjectLink to={ref} />
                </Fragment>
              ))}
            </span>,
          ],
          [
            "Evidence",
            evidence.length > 0 && (
              <ul className="bullets">
                {evidence.map((line, index) => (
                  <li key={index}>{line}</li>
                ))}
              </ul>
            ),
          ],
          ["Last log lines", logs.length > 0 && <pre className="code">{logs.map(printable).join("\n")}</pre>],
          ["Suggested fix", fix],
          [
            "Next command",
            command && (
              <div className="value">
                <pre className="code grow">{printable(command)}</pre>
                <CopyButton text={printable(command)} label="Copy command" />
              </div>
            ),
          ],
          ["Also affects", alsoAffects.length > 0 && <ObjectLinks refs={alsoAffects} />],
        ]}
      />
    </Card>
  );
}

function Diagnosis({ report, onRefresh }: { report: Report; onRefresh: () => void }) {
  return (
    <>
      <Notice
        tone={TONES[report.verdict]}
        action={
          <Button icon={RefreshCw} onClick={onRefresh}>
            Check again
          </Button>
        }
      >
        <strong>{report.summary}</strong>
      </Notice>
      {report.findings.map((finding, index) => (
        <FindingCard key={index} finding={finding} />
      ))}
      {report.notes.map((note, index) => (
        <Notice key={index} tone="neutral">
          {note}
        </Notice>
      ))}
      {report.unchecked.map(({ what, reason }, index) => (
        <Notice key={index} tone="warning">
          Could not check {what}: {reason}
        </Notice>
      ))}
    </>
  );
}

function ConnectionForm({ to }: { to: string }) {
  const [typed, setTyped] = useState(to);
  return (
    <form
      className="row"
      onSubmit={(event) => {
        event.preventDefault();
        setParam("to", typed.trim());
      }}
    >
      <label className="row">
        Can this pod reach
        <input
          size={32}
          placeholder="service/NAME:PORT"
          value={typed}
          onChange={(event) => setTyped(event.target.value)}
        />
      </label>
      <Button type="submit">Check connection</Button>
      {to && (
        <Button variant="quiet" onClick={() => setParam("to", "")}>
          Clear
        </Button>
      )}
    </form>
  );
}

export function WhyTab({ resource, object }: ObjectProps) {
  const to = useParam("to");
  const { data, error, refetch } = useWhy(refOf(object), REFRESH_INTERVAL_MS, to);
  return (
    <>
      {resource.id === "pods" && <ConnectionForm key={to} to={to} />}
      {error ? (
        <Failure error={error} />
      ) : data ? (
        <Diagnosis report={data} onRefresh={() => void refetch()} />
      ) : (
        <Loading />
      )}
    </>
  );
}

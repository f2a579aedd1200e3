import { ChevronRight, CircleCheck } from "lucide-react";
import { useMemo, useState } from "react";
import { Badge } from "../components/Badge";
import { Button } from "../components/Button";
import { Card } from "../components/layout";
import { ObjectLink } from "../components/ObjectLink";
import { Empty } from "../components/states";
import { clock, useStore } from "../hooks/store";
import { useWhy } from "../hooks/why";
import { refKey } from "../model/objects";
import { findProblems, type Problem } from "../model/problems";
import { count } from "../model/quantity";
import { pluralTitle, type Resource } from "../model/resources";
import type { Inventory } from "../model/types";
import { kindIcon } from "../shell/navigation";

/** This many problems are shown at first, each with its root cause. */
const DIAGNOSED = 6;
const PAGE_SIZE = 50;
const DIAGNOSIS_INTERVAL_MS = 30_000;

function ProblemRow({ problem, diagnose }: { problem: Problem; diagnose: boolean }) {
  const { ref, pods, tone, label } = problem;
  const cause = useWhy(diagnose ? ref : undefined, DIAGNOSIS_INTERVAL_MS).data?.findings[0]?.summary ?? problem.message;
  const Icon = kindIcon(ref.kind);
  return (
    <li>
      <ObjectLink to={ref} tab="why" className={`problem ${tone}`}>
        <Icon />
        <div className="truncate">
          <strong>{ref.name}</strong>
          <br />
          <small>{[ref.kind, ref.namespace, pods > 1 && count(pods, "pod")].filter(Boolean).join(" · ")}</small>
        </div>
        <div className="truncate">
          <Badge tone={tone} label={label} />
        </div>
        <p title={cause}>{cause}</p>
        <span className="more">
          Why
          <ChevronRight />
        </span>
      </ObjectLink>
    </li>
  );
}

export function Problems({ inventory, unlisted }: { inventory: Inventory; unlisted: Resource[] }) {
  const now = useStore(clock);
  const problems = useMemo(() => findProblems(inventory, now), [inventory, now]);
  const [limit, setLimit] = useState(DIAGNOSED);
  const notes = [
    problems.length > 0 && `${problems.length} found`,
    unlisted.length > 0 && `Could not check ${unlisted.map(pluralTitle).join(", ")}`,
  ];
  return (
    <Card title="Problems" aside={<small>{notes.filter(Boolean).join(" · ")}</small>}>
      {problems.length === 0 && <Empty icon={CircleCheck} title="No problems found" />}
      <ul className="divided">
        {problems.slice(0, limit).map((problem, index) => (
          <ProblemRow key={refKey(problem.ref)} problem={problem} diagnose={index < DIAGNOSED} />
        ))}
      </ul>
      {problems.length > limit && (
        <footer>
          <Button variant="quiet" onClick={() => setLimit(limit + PAGE_SIZE)}>
            Show {Math.min(PAGE_SIZE, problems.length - limit)} more
          </Button>
        </footer>
      )}
    </Card>
  );
}

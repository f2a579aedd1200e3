import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { useEffect, useState } from "react";
import { drain, findLocalPvcs } from "../api/drain";
import { Badge } from "../components/Badge";
import { ConfirmDialog } from "../components/ConfirmDialog";
import { Checkbox } from "../components/inputs";
import { SimpleTable } from "../components/layout";
import { ErrorNotice, Loading, Notice } from "../components/states";
import { usePods } from "../hooks/lists";
import { drainSummary, evicts, planDrain, pvcsOf, type DrainStep } from "../model/drain";
import { count } from "../model/quantity";
import { sortBy } from "../model/table";
import { keyOf } from "../model/watch";
import type { ActionProps } from "../object/props";

const BADGES = {
  blocked: { tone: "error", label: "Blocked" },
  stop: { tone: "warning", label: "Stop" },
  evict: { tone: "ok", label: "Evict" },
  skip: { tone: "neutral", label: "Skip" },
} as const;

const ORDER = Object.keys(BADGES);

function Step({ step, refusal }: { step: DrainStep; refusal?: string }) {
  const { pod, action, reason } = step;
  const progress = evicts(step) && (pod.metadata.deletionTimestamp ? "Terminating" : refusal && "Waiting");
  return (
    <tr>
      <td>{keyOf(pod)}</td>
      <td>{progress ? <Badge tone="warning" label={progress} /> : <Badge {...BADGES[action]} />}</td>
      <td className="prose">{refusal || reason}</td>
    </tr>
  );
}

export function DrainDialog({ object, onClose }: ActionProps) {
  const { name } = object.metadata;
  const { items, phase, error } = usePods(object);
  const [options, setOptions] = useState({ unmanaged: false, emptyDir: false, localVolumes: false });
  const [refusals, setRefusals] = useState<Record<string, string>>({});
  const [running, setRunning] = useState<AbortController>();
  useEffect(() => () => running?.abort(), [running]);
  const local = useQuery({
    queryKey: ["local-pvcs", name, items.flatMap(pvcsOf)],
    queryFn: ({ signal }) => findLocalPvcs(name, items, signal),
    enabled: phase !== "loading" && !running,
    placeholderData: keepPreviousData,
    gcTime: 0,
  });
  const plan = sortBy(local.data ? planDrain(items, options, local.data) : [], ({ action }) => ORDER.indexOf(action));
  const blocked = !local.data || phase === "failed" || plan.some(({ action }) => action === "blocked");

  function start() {
    const controller = new AbortController();
    setRunning(controller);
    return drain(name, options, controller.signal, (pod, refusal) =>
      setRefusals((old) => ({ ...old, [keyOf(pod)]: refusal })),
    ).finally(() => {
      setRunning(undefined);
      setRefusals({});
    });
  }

  return (
    <ConfirmDialog
      title={`Drain ${name}`}
      wide
      danger
      confirm="Drain"
      done={(steps: DrainStep[]) => drainSummary(name, steps)}
      disabled={blocked}
      action={start}
      onClose={onClose}
    >
      {running ? (
        <Notice tone="warning">
          Draining: {count(plan.filter(evicts).length, "pod")} left. Closing this dialog stops the drain and leaves the
          node cordoned.
        </Notice>
      ) : (
        <>
          <p>The node is cordoned and its pods are evicted. Evictions respect PodDisruptionBudgets.</p>
          <div className="row">
            <Checkbox
              label="Evict pods without a controller"
              value={options.unmanaged}
              onChange={(unmanaged) => setOptions({ ...options, unmanaged })}
            />
            <Checkbox
              label="Delete emptyDir data"
              value={options.emptyDir}
              onChange={(emptyDir) => setOptions({ ...options, emptyDir })}
            />
            <Checkbox
              label="Stop pods with local volumes"
              value={options.localVolumes}
              onChange={(localVolumes) => setOptions({ ...options, localVolumes })}
            />
          </div>
        </>
      )}
      <ErrorNotice error={error ?? local.error} />
      {local.isPending && <Loading />}
      {plan.length > 0 && (
        <div className="card">
          <SimpleTable headings={["Pod", "Plan", "Details"]}>
            {plan.map((step) => (
              <Step key={keyOf(step.pod)} step={step} refusal={refusals[keyOf(step.pod)]} />
            ))}
          </SimpleTable>
        </div>
      )}
    </ConfirmDialog>
  );
}

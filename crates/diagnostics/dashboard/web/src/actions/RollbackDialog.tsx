import { History } from "lucide-react";
import { useState } from "react";
import { patch } from "../api/http";
import { Age } from "../components/Age";
import { Badge } from "../components/Badge";
import { ConfirmDialog } from "../components/ConfirmDialog";
import { Diff } from "../components/Diff";
import { Card } from "../components/layout";
import { Empty, Failure, Loading, Notice } from "../components/states";
import { podScope, useObjects } from "../hooks/lists";
import { field } from "../model/json";
import { BUILT_IN } from "../model/resources";
import { revisionsOf, rollbackPatch, rollbackTarget } from "../model/rollback";
import { toYaml } from "../model/yaml";
import type { ActionProps } from "../object/props";

export default function RollbackDialog({ object, path, onClose }: ActionProps) {
  const { name } = object.metadata;
  const { items, phase, error } = useObjects(
    object.kind === "Deployment" ? BUILT_IN.replicaSets : BUILT_IN.controllerRevisions,
    podScope(object),
  );
  const revisions = revisionsOf(object, items);
  const [chosen, setChosen] = useState<string>();
  // The default is chosen once, so that a new revision does not move the selection.
  if (!chosen && phase !== "loading" && revisions[1]?.uid) setChosen(revisions[1].uid);
  const target = rollbackTarget(revisions, chosen);
  const placeholder = error ? (
    <Failure error={error} />
  ) : phase === "loading" ? (
    <Loading />
  ) : (
    <Empty icon={History} title="No earlier revisions" />
  );
  return (
    <ConfirmDialog
      title={`Roll back ${name}`}
      wide
      confirm="Roll back"
      done={`Rolling back ${name}`}
      disabled={!target}
      action={() => target && patch(path, rollbackPatch(object, target), "strategic-merge")}
      onClose={onClose}
    >
      {!chosen ? (
        placeholder
      ) : (
        <>
          <div className="card divided" role="radiogroup" aria-label="Revision">
            {revisions.map(({ uid, number, template, cause, created }, index) => (
              <label key={uid} className="choice padded">
                <input
                  type="radio"
                  name="revision"
                  disabled={index === 0}
                  checked={uid === target?.uid}
                  onChange={() => setChosen(uid)}
                />
                <strong>Revision {number}</strong>
                <span className="grow truncate muted">
                  {cause ?? template.spec?.containers.map(({ image }) => image).join(", ")}
                </span>
                {index === 0 && <Badge tone="neutral" label="Current" />}
                <Age time={created} suffix=" ago" />
              </label>
            ))}
          </div>
          {target ? (
            <Card title="Changes to the pod template">
              <Diff before={toYaml(field(object, "spec", "template"))} after={toYaml(target.template)} />
            </Card>
          ) : (
            <Notice tone="warning">The selected revision has become the current one, or was deleted.</Notice>
          )}
        </>
      )}
    </ConfirmDialog>
  );
}

import { useQuery } from "@tanstack/react-query";
import type { Scale } from "kubernetes-types/autoscaling/v1";
import { useState } from "react";
import { patch, request } from "../api/http";
import { ConfirmDialog } from "../components/ConfirmDialog";
import { ObjectLink } from "../components/ObjectLink";
import { ErrorNotice, Notice } from "../components/states";
import { useObjects } from "../hooks/lists";
import { field } from "../model/json";
import { controllerOf, refOf } from "../model/objects";
import { count } from "../model/quantity";
import { defineResource } from "../model/resources";
import { autoscalersOf, rangeOf, reactionTo } from "../model/scale";
import type { Autoscaler } from "../model/types";
import type { ActionProps } from "../object/props";

const AUTOSCALERS = defineResource("autoscaling/v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers");
const REACTIONS = {
  adjusts: "It may change the number again at any time.",
  pauses: "It is inactive at 0 replicas.",
  reverts: "It would undo this change, so edit its limits instead.",
};

function AutoscalerNotice({ autoscaler, replicas }: { autoscaler: Autoscaler; replicas: number }) {
  const { min, max } = rangeOf(autoscaler);
  const reaction = reactionTo(replicas, autoscaler);
  return (
    <Notice tone={reaction === "reverts" ? "error" : "warning"}>
      <ObjectLink to={refOf(autoscaler)} /> keeps the replicas between {min} and {max}. {REACTIONS[reaction]}
    </Notice>
  );
}

export function ScaleDialog({ object, path, onClose }: ActionProps) {
  const { name, namespace } = object.metadata;
  const { data, error } = useQuery({
    queryKey: ["scale", path],
    queryFn: () => request<Scale>(`${path}/scale`),
    gcTime: 0,
  });
  const current = data && (data.spec?.replicas ?? 0);
  const [text = String(current ?? ""), setText] = useState<string>();
  const replicas = Number(text);
  const shrinks = text !== "" && replicas < (current ?? Infinity);
  const deletesPvcs =
    shrinks && field(object, "spec", "persistentVolumeClaimRetentionPolicy", "whenScaled") === "Delete";
  const candidates = useObjects<Autoscaler>(AUTOSCALERS, namespace ? { namespace } : undefined);
  const autoscalers = autoscalersOf(object, candidates.items);
  const reactions = autoscalers.map((autoscaler) => reactionTo(replicas, autoscaler));
  const caveat = reactions.includes("adjusts") ? ". Its autoscaler may change that." : "";
  const owner = controllerOf(object);
  return (
    <ConfirmDialog
      title={`Scale ${name}`}
      confirm="Scale"
      danger={deletesPvcs}
      done={`Scaled ${name} to ${count(replicas, "replica")}${caveat}`}
      disabled={candidates.phase === "loading" || reactions.includes("reverts")}
      action={() => patch(`${path}/scale`, { spec: { replicas } })}
      onClose={onClose}
    >
      <label className="field">
        Replicas
        <input
          data-autofocus
          type="number"
          required
          min={0}
          max={2 ** 31 - 1}
          value={text}
          onChange={(event) => setText(event.target.value)}
        />
      </label>
      {current !== undefined && <p className="muted">Currently set to {count(current, "replica")}.</p>}
      {text !== "" &&
        autoscalers.map((autoscaler) => (
          <AutoscalerNotice key={autoscaler.metadata.uid} autoscaler={autoscaler} replicas={replicas} />
        ))}
      {candidates.phase === "failed" && (
        <p className="muted">Autoscalers cannot be listed. One may change the number again.</p>
      )}
      {owner && (
        <Notice tone="warning">
          {owner.kind} {owner.name} controls this object and may change the number again.
        </Notice>
      )}
      {shrinks && replicas === 0 && <Notice tone="warning">Scaling to 0 stops all pods.</Notice>}
      {deletesPvcs && (
        <Notice tone="warning">The PVCs of the removed pods are deleted too, and their data may be lost.</Notice>
      )}
      <ErrorNotice error={error} />
    </ConfirmDialog>
  );
}

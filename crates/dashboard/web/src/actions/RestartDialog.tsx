import { patch } from "../api/http";
import { ConfirmDialog } from "../components/ConfirmDialog";
import { Notice } from "../components/states";
import { field } from "../model/json";
import type { ActionProps } from "../object/props";

export function RestartDialog({ object, path, onClose }: ActionProps) {
  const { name } = object.metadata;
  const paused = field(object, "spec", "paused") === true;
  function restart() {
    const annotations = { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() };
    return patch(path, { spec: { template: { metadata: { annotations } } } });
  }
  return (
    <ConfirmDialog
      title={`Restart ${name}`}
      confirm="Restart"
      done={`Restarting ${name}`}
      action={restart}
      disabled={paused}
      onClose={onClose}
    >
      <p>All pods are replaced according to the {object.kind}'s update strategy.</p>
      {paused && <Notice tone="warning">The Deployment is paused. Resume it before restarting.</Notice>}
    </ConfirmDialog>
  );
}

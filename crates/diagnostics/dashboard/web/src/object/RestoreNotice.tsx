import { CopyButton } from "../components/CopyButton";
import { Notice } from "../components/states";

/** Names the command that restores a deleted namespace or PVC. */
export function RestoreNotice({ command }: { command: string }) {
  return (
    <Notice tone="warning" action={<CopyButton text={`kubeadm ${command}`} label="Copy the command" />}>
      If it was deleted, restore it with its data: run <code>kubeadm {command}</code> on a control-plane node, or{" "}
      <code>coxswain {command}</code> for a local cluster.
    </Notice>
  );
}

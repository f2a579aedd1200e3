import { ArrowRightFromLine, Ban, CirclePlay, RotateCw, Scaling, Trash2, Undo2, type LucideIcon } from "lucide-react";
import { lazy, Suspense, useState, type ComponentType } from "react";
import { Button } from "../components/Button";
import { useCan } from "../hooks/access";
import { field } from "../model/json";
import { builtInKind } from "../model/objects";
import type { ActionProps, ObjectProps } from "../object/props";
import { CordonDialog } from "./CordonDialog";
import { DeleteDialog } from "./DeleteDialog";
import { DrainDialog } from "./DrainDialog";
import { RestartDialog } from "./RestartDialog";
import { ScaleDialog } from "./ScaleDialog";

interface Action {
  label: string;
  icon: LucideIcon;
  dialog: ComponentType<ActionProps>;
  applies: (props: ObjectProps) => boolean | undefined;
  verb?: string;
  subresource?: string;
}

const hasRollouts = ({ object }: ObjectProps) =>
  ["Deployment", "StatefulSet", "DaemonSet"].includes(builtInKind(object));
const isNode = ({ resource }: ObjectProps) => resource.id === "nodes";
const isCordoned = ({ object }: ObjectProps) => field(object, "spec", "unschedulable") === true;

const ACTIONS: Action[] = [
  {
    label: "Scale",
    icon: Scaling,
    dialog: ScaleDialog,
    subresource: "scale",
    applies: ({ resource }) => resource.subresources?.includes("scale"),
  },
  { label: "Restart", icon: RotateCw, dialog: RestartDialog, applies: hasRollouts },
  { label: "Roll back", icon: Undo2, dialog: lazy(() => import("./RollbackDialog")), applies: hasRollouts },
  { label: "Cordon", icon: Ban, dialog: CordonDialog, applies: (props) => isNode(props) && !isCordoned(props) },
  { label: "Uncordon", icon: CirclePlay, dialog: CordonDialog, applies: (props) => isNode(props) && isCordoned(props) },
  { label: "Drain", icon: ArrowRightFromLine, dialog: DrainDialog, applies: isNode },
  { label: "Delete", icon: Trash2, dialog: DeleteDialog, verb: "delete", applies: () => true },
];

function ActionButton({ action, ...props }: ObjectProps & { action: Action }) {
  const { label, icon, dialog: Dialog, verb = "patch", subresource } = action;
  const allowed = useCan(verb, props.resource, props.object.metadata, subresource);
  const [open, setOpen] = useState(false);
  const denial = `You do not have permission to ${label.toLowerCase()} this ${props.resource.kind}`;
  return (
    <>
      <Button
        icon={icon}
        disabled={!allowed}
        title={allowed === false ? denial : undefined}
        onClick={() => setOpen(true)}
      >
        {label}
      </Button>
      {open && (
        <Suspense>
          <Dialog {...props} onClose={() => setOpen(false)} />
        </Suspense>
      )}
    </>
  );
}

export function Actions(props: ObjectProps) {
  return ACTIONS.filter(({ applies }) => applies(props)).map((action) => (
    <ActionButton key={action.label} action={action} {...props} />
  ));
}

import { useMutation } from "@tanstack/react-query";
import { Button } from "./Button";
import { Dialog, type DialogProps } from "./Dialog";
import { ErrorNotice } from "./states";
import { toast } from "./Toast";

interface Props<T> extends DialogProps {
  confirm: string;
  /** The notification after success. */
  done: string | ((result: T) => string);
  action: () => T | Promise<T>;
  danger?: boolean;
  disabled?: boolean;
}

/** Runs an action after confirmation. It stays open with the error if the action fails. */
export function ConfirmDialog<T>({ confirm, done, action, danger, disabled, children, ...dialog }: Props<T>) {
  const { mutate, error, isPending } = useMutation({
    mutationFn: async (): Promise<T> => action(),
    onSuccess: (result) => toast(typeof done === "string" ? done : done(result)),
  });
  return (
    <Dialog {...dialog}>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          mutate(undefined, { onSuccess: dialog.onClose });
        }}
      >
        <div className="dialog-body">{children}</div>
        {/* It is outside the body, so that a long body cannot scroll it out of view. */}
        {error && (
          <div className="dialog-body">
            <ErrorNotice error={error} />
          </div>
        )}
        <footer>
          <Button data-autofocus onClick={dialog.onClose}>
            Cancel
          </Button>
          <Button
            type="submit"
            variant={danger ? "danger" : "primary"}
            disabled={disabled || isPending}
            aria-busy={isPending}
          >
            {confirm}
          </Button>
        </footer>
      </form>
    </Dialog>
  );
}

import {
  CircleAlert,
  CircleCheck,
  Inbox,
  Info,
  LoaderCircle,
  Lock,
  TriangleAlert,
  Unplug,
  type LucideIcon,
} from "lucide-react";
import type { ReactNode } from "react";
import { checkSession, session, signOut } from "../api/session";
import { hasCode, isUnreachable } from "../model/errors";
import type { Tone } from "../model/types";
import { Button } from "./Button";

const TONE_ICONS = { ok: CircleCheck, warning: TriangleAlert, error: CircleAlert, neutral: Info };

export function Empty({
  icon: Icon = Inbox,
  title,
  role = "status",
  children,
}: {
  icon?: LucideIcon;
  title: string;
  role?: "status" | "alert";
  children?: ReactNode;
}) {
  return (
    <div className="state" role={role}>
      <Icon />
      <h3>{title}</h3>
      {children}
    </div>
  );
}

export function Loading() {
  return (
    <div className="state loading" role="status">
      <LoaderCircle />
      Loading…
    </div>
  );
}

/** Replaces an expired token without discarding unsaved edits. */
export function SignInAgain() {
  const { authenticated, mode } = session.get();
  return (
    authenticated && mode === "token" && <Button onClick={() => signOut().catch(checkSession)}>Sign in again</Button>
  );
}

function describe(error: Error) {
  if (hasCode(error, 403)) return { icon: Lock, title: "Access denied" };
  if (hasCode(error, 401)) return { icon: Lock, title: "The API server rejected your credentials" };
  if (isUnreachable(error)) return { icon: Unplug, title: "Cannot reach the cluster" };
  return { icon: CircleAlert, title: hasCode(error, 404) ? "Not found" : "Could not load this view" };
}

export function Failure({ error, children }: { error: Error; children?: ReactNode }) {
  return (
    <Empty {...describe(error)} role="alert">
      <p>{error.message}</p>
      {hasCode(error, 401) && <SignInAgain />}
      {children}
    </Empty>
  );
}

export function Notice({ tone, children, action }: { tone: Tone; children: ReactNode; action?: ReactNode }) {
  const Icon = TONE_ICONS[tone];
  return (
    <div className={`notice ${tone}`} role={tone === "error" ? "alert" : "status"}>
      <Icon />
      <div className="grow">{children}</div>
      {action}
    </div>
  );
}

export function ErrorNotice({ error }: { error?: Error | null }) {
  return (
    error && (
      <Notice tone="error" action={hasCode(error, 401) && <SignInAgain />}>
        {error.message}
      </Notice>
    )
  );
}

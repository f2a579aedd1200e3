import { useSyncExternalStore } from "react";
import { clock } from "../hooks/store";
import { formatAge } from "../model/time";

export function Age({ time, suffix = "" }: { time?: string | number | null; suffix?: string }) {
  const date = new Date(time ?? NaN);
  const age = useSyncExternalStore(clock.subscribe, () => formatAge(Date.now() - date.getTime()));
  if (Number.isNaN(date.getTime())) return null;
  return (
    <time dateTime={date.toISOString()} title={date.toISOString()}>
      {age + suffix}
    </time>
  );
}

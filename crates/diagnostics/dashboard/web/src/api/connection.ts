import { hasCode, isUnreachable, type ApiError } from "../model/errors";
import { authorization, checkSession, session } from "./session";
import { Store } from "./store";

const PROBE_INTERVAL_MS = 1000;
const HEARTBEAT_INTERVAL_MS = 5000;
const PROBE_TIMEOUT_MS = 10_000;

export const connection = new Store<"connected" | "api-down" | "dashboard-down">("connected");
let probing = false;

/** Waits for the given time, until the signal aborts, or until the connection returns. */
export function pause(milliseconds: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const finish = () => {
      clearTimeout(timer);
      unsubscribe();
      signal?.removeEventListener("abort", finish);
      resolve();
    };
    const timer = setTimeout(finish, signal?.aborted ? 0 : milliseconds);
    const unsubscribe = connection.subscribe(() => connection.get() === "connected" && finish());
    signal?.addEventListener("abort", finish);
  });
}

export const backoff = (failures: number, limitMs: number) => Math.min(limitMs, 250 * 2 ** failures);

/** Tells an outage from one failing kubelet or aggregated API, and waits for its end. */
async function probe() {
  probing = true;
  while (session.get().authenticated) {
    const status = await fetch("/version", {
      headers: authorization(),
      cache: "no-store",
      signal: AbortSignal.timeout(PROBE_TIMEOUT_MS),
    }).then(
      (response) => response.status,
      (error: unknown) => (error instanceof TypeError ? 0 : 504),
    );
    if (status === 401) await checkSession();
    if (status > 0 && status < 500) break;
    connection.set(status === 0 ? "dashboard-down" : "api-down");
    await pause(PROBE_INTERVAL_MS);
  }
  probing = false;
  connection.set("connected");
}

/** Probes while the page is visible. A hung server fails no request, and its watches look like quiet ones. */
export function startHeartbeat() {
  setInterval(() => probing || document.hidden || void probe(), HEARTBEAT_INTERVAL_MS);
}

/** Updates the connection and session state after a failure, and returns the error. */
export function reportFailure(error: ApiError): ApiError {
  if (!probing && (isUnreachable(error) || hasCode(error, 401))) void probe();
  return error;
}

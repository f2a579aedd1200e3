import { hasCode, isUnreachable, toError, TOLERATED_ERRORS } from "../model/errors";
import { textField } from "../model/json";
import { withQuery, type Params } from "../model/routes";
import type { KubeObject } from "../model/types";
import { applyEvent, keyOf, type Decoder, type WatchEvent, type WatchState } from "../model/watch";
import { backoff, pause } from "./connection";
import { request } from "./http";
import { Store } from "./store";
import { streamLines } from "./stream";

/** The first page fills the screen. The rest follows after it has been drawn. */
const FIRST_PAGE_SIZE = 50;
const PAGE_SIZE = 500;
const PUBLISH_DELAY_MS = 150;
const WATCH_SECONDS = 300;
const REWATCH_DELAY_MS = 500;
const RECONNECT_DELAY_MS = 2000;
const POLL_INTERVAL_MS = 10_000;
const MAX_BACKOFF_MS = 30_000;

export interface Snapshot<T> {
  items: T[];
  /** `polling`: the user may list but not watch. `stale`: the items are from before a failure. */
  phase: "loading" | "live" | "polling" | "stale" | "failed";
  error?: Error;
}

export interface Source<T> {
  path: string;
  params: Params;
  accept?: string;
  decode: Decoder<T>;
}

/** Keeps a list current with list and watch requests. */
export class Informer<T extends KubeObject> {
  readonly snapshot = new Store<Snapshot<T>>({ items: [], phase: "loading" });
  private state: WatchState<T> = { items: new Map(), resourceVersion: "" };
  private loaded = false;
  private errors = 0;
  private timer?: number;

  /** Pages after the first wait for `drawn`. */
  constructor(
    private readonly source: Source<T>,
    private readonly signal: AbortSignal,
    private readonly drawn: () => Promise<void>,
  ) {}

  async run() {
    while (!this.signal.aborted) {
      try {
        if (!this.state.resourceVersion) await this.list();
        await (this.state.resourceVersion ? this.watch() : this.poll());
      } catch (error) {
        this.fail(toError(error));
        await pause(isUnreachable(error) ? RECONNECT_DELAY_MS : backoff(this.errors, MAX_BACKOFF_MS), this.signal);
      }
    }
  }

  private async list() {
    const { path, params, accept, decode } = this.source;
    const next: WatchState<T> = { items: new Map(), resourceVersion: "" };
    let token = "";
    do {
      const limit = token || this.loaded ? PAGE_SIZE : FIRST_PAGE_SIZE;
      const page = await request(withQuery(path, { ...params, limit, continue: token }), {
        accept,
        signal: this.signal,
      });
      for (const item of decode(page)) next.items.set(keyOf(item), item);
      next.resourceVersion = textField(page, "metadata", "resourceVersion");
      token = textField(page, "metadata", "continue");
      if (token && !this.loaded) this.snapshot.set({ items: [...next.items.values()], phase: "loading" });
      if (token && limit === FIRST_PAGE_SIZE) await this.drawn();
    } while (token);
    this.state = next;
    this.loaded = true;
    this.publish(this.snapshot.get().phase === "polling" ? "polling" : "live");
  }

  private async watch() {
    const { path, params, accept, decode } = this.source;
    const query = {
      ...params,
      watch: true,
      allowWatchBookmarks: true,
      timeoutSeconds: WATCH_SECONDS,
      resourceVersion: this.state.resourceVersion,
    };
    try {
      await streamLines(withQuery(path, query), {
        accept,
        // The deadline ends a connection that was dropped silently.
        signal: AbortSignal.any([this.signal, AbortSignal.timeout((WATCH_SECONDS + 10) * 1000)]),
        onOpen: () => this.snapshot.get().phase !== "live" && this.publish("live"),
        onLine: (line) => {
          if (applyEvent(this.state, JSON.parse(line) as WatchEvent, decode)) {
            this.timer ??= window.setTimeout(() => this.publish("live"), PUBLISH_DELAY_MS + this.state.items.size / 10);
          }
          this.errors = 0;
        },
      });
      this.errors = 0;
      await pause(REWATCH_DELAY_MS, this.signal);
    } catch (error) {
      if (!hasCode(error, 403, 405)) throw error;
      await this.poll();
    }
  }

  private async poll() {
    this.state.resourceVersion = "";
    this.publish("polling");
    await pause(POLL_INTERVAL_MS, this.signal);
  }

  private fail(error: Error) {
    if (!isUnreachable(error)) {
      this.errors++;
      this.state.resourceVersion = "";
    }
    if (this.errors > TOLERATED_ERRORS && hasCode(error, 401, 403, 404)) {
      this.loaded = false;
      this.state.items.clear();
    }
    this.publish(this.loaded ? "stale" : "failed", error);
  }

  private publish(phase: Snapshot<T>["phase"], error?: Error) {
    clearTimeout(this.timer);
    this.timer = undefined;
    this.snapshot.set({ items: [...this.state.items.values()], phase, error });
  }
}

import { Store } from "../../api/store";
import { MAX_LOG_LINES, mergeLines, type LogLine } from "../../model/logs";

const FLUSH_DELAY_MS = 100;

/** Collects the lines of several containers and publishes them in batches. */
export class LogBuffer extends Store<LogLine[]> {
  private pending: LogLine[] = [];
  private nextId = 0;

  add(line: Omit<LogLine, "id">) {
    this.pending.push({ ...line, id: this.nextId++ });
    if (this.pending.length === 1) setTimeout(() => this.flush(), FLUSH_DELAY_MS);
    // Timers are throttled in background tabs.
    if (this.pending.length >= MAX_LOG_LINES) this.flush();
  }

  private flush() {
    this.set(mergeLines(this.get(), this.pending.splice(0)));
  }
}

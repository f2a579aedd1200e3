import { sortBy } from "./table.ts";

export const TAIL_LINES = 500;
export const MAX_LOG_LINES = 10_000;
/** The limit after the user has asked for older lines. */
export const MAX_OLDER_LOG_LINES = 100_000;

export interface LogEntry {
  /** UTC with nine fractional digits, so that times sort as text. */
  time: string;
  text: string;
}

export interface LogLine extends LogEntry {
  id: number;
  pod: string;
  container: string;
}

/** Removes colour codes, and shows other control and bidirectional characters as escapes. */
export function printable(text: string): string {
  // eslint-disable-next-line no-control-regex
  const plain = text.replace(/\x1b\[[\d;]*[mK]|\r$/g, "");
  return plain.replace(
    /(?!\t)[\p{Cc}\p{Bidi_Control}]/gu,
    (character) => `\\u{${character.charCodeAt(0).toString(16)}}`,
  );
}

/** Like `printable`, but keeps line breaks. A final one gets a mark, because it would be invisible. */
export const printableLines = (text: string) =>
  text.replace(/\n$/, "↵").replaceAll("\r", "\\r").split("\n").map(printable).join("\n");

/** Parses one container's timestamped log, and skips the lines that a resumed request repeats. */
export class LogCursor {
  private time = "";
  /** Lines read since the first one at `time`. stdout and stderr can be slightly out of order. */
  private seenAtTime = 0;
  private toSkip = 0;

  /** Starts a request and returns its `sinceTime`, which has a precision of seconds. */
  resume(): string | undefined {
    this.toSkip = this.seenAtTime;
    return this.time ? `${this.time.slice(0, 19)}Z` : undefined;
  }

  read(line: string): LogEntry | undefined {
    const match = /^([\d-]{10}T[\d:]{8})(?:\.(\d{1,9}))?(Z|[-+]\d\d:\d\d) /.exec(line);
    const date = new Date(`${match?.[1]}${match?.[3]}`);
    if (!match || Number.isNaN(date.getTime())) return { time: this.time, text: printable(line) };
    const time = `${date.toISOString().slice(0, 19)}.${(match[2] ?? "").padEnd(9, "0")}Z`;
    if (time > this.time) {
      this.time = time;
      this.seenAtTime = this.toSkip = 0;
    }
    if (this.toSkip > 0) {
      if (time === this.time || this.toSkip < this.seenAtTime) this.toSkip--;
      return undefined;
    }
    this.seenAtTime++;
    return { time, text: printable(line.slice(match[0].length)) };
  }
}

/** Interleaves lines by time and keeps the newest. */
export function mergeLines<T extends LogEntry>(lines: T[], added: T[], capacity = MAX_LOG_LINES): T[] {
  return sortBy(lines.concat(added), ({ time }) => time).slice(-capacity);
}

/** Splits UTF-8 chunks into lines. Lines longer than `maxLength` are truncated and end with an ellipsis. */
export class LineSplitter {
  private readonly decoder = new TextDecoder();
  private readonly maxLength;
  private rest = "";

  constructor(maxLength: number) {
    this.maxLength = maxLength;
  }

  push(chunk: Uint8Array): string[] {
    const lines = (this.rest + this.decoder.decode(chunk, { stream: true }))
      .split("\n")
      .map((line) => (line.length > this.maxLength ? `${line.slice(0, this.maxLength)}…` : line));
    this.rest = lines.pop() ?? "";
    return lines;
  }

  end(): string[] {
    return this.rest ? [this.rest] : [];
  }
}

import { ApiError, toError } from "../model/errors";
import { LineSplitter } from "../model/lines";
import { withQuery } from "../model/routes";
import { connection, reportFailure } from "./connection";
import { sessionProtocol } from "./session";

const MAX_LINE_LENGTH = 16 * 1024 * 1024;

export function openSocket(path: string, ...protocols: string[]): WebSocket {
  const socket = new WebSocket(location.origin.replace(/^http/, "ws") + path, [...protocols, sessionProtocol()]);
  socket.binaryType = "arraybuffer";
  return socket;
}

/** Closes a socket without further events. Browsers delay new connections after an interrupted handshake. */
export function closeSocket(socket: WebSocket) {
  socket.onmessage = socket.onclose = null;
  if (socket.readyState === WebSocket.CONNECTING) socket.onopen = () => socket.close();
  else socket.close();
}

interface StreamOptions {
  signal: AbortSignal;
  accept?: string;
  maxLineLength?: number;
  onOpen: () => void;
  onLine: (line: string) => void;
}

/**
 * Reads a response line by line until it ends or the signal aborts. It is tunnelled through a WebSocket, because
 * browsers allow only six HTTP/1.1 connections to a host.
 */
export function streamLines(
  path: string,
  { signal, accept, maxLineLength = MAX_LINE_LENGTH, onOpen, onLine }: StreamOptions,
): Promise<void> {
  return new Promise((resolve, reject) => {
    const lost = new ApiError(0, "The connection was lost.");
    if (signal.aborted) return resolve();
    if (connection.get() !== "connected") return reject(lost);
    const socket = openSocket(withQuery("/dashboard/stream", { path, accept }), "stream.dashboard.coxswain.io");
    const splitter = new LineSplitter(maxLineLength);
    let status = 0;
    let errorBody = "";

    const abort = () => finish();
    const unsubscribe = connection.subscribe(() => finish(lost));
    function finish(error?: Error) {
      unsubscribe();
      signal.removeEventListener("abort", abort);
      closeSocket(socket);
      if (error) reject(error);
      else resolve();
    }
    function deliver(lines: string[]) {
      try {
        if (status === 200) for (const line of lines) onLine(line);
        else errorBody += lines.join("");
      } catch (error) {
        finish(toError(error));
      }
    }

    signal.addEventListener("abort", abort);
    socket.onmessage = ({ data }: MessageEvent<string | ArrayBuffer>) => {
      if (typeof data !== "string") return deliver(splitter.push(new Uint8Array(data)));
      status = (JSON.parse(data) as { status: number }).status;
      if (status === 200) onOpen();
    };
    socket.onclose = ({ code }) => {
      if (code !== 1000) return finish(reportFailure(lost));
      deliver(splitter.end());
      finish(status === 200 ? undefined : reportFailure(ApiError.fromResponse(status, errorBody)));
    };
  });
}

import { textField } from "./json.ts";

/** A restarting API server can reject valid requests briefly, so lists and drains outlast this many errors. */
export const TOLERATED_ERRORS = 3;

/** A failed request. The code is the HTTP status, or 0 if kube-dashboard did not answer. */
export class ApiError extends Error {
  readonly code;

  constructor(code: number, message: string) {
    super(message);
    this.code = code;
  }

  static fromResponse(code: number, body: string): ApiError {
    let message;
    try {
      message = textField(JSON.parse(body), "message");
    } catch {
      message = body.trim().slice(0, 500);
    }
    return new ApiError(code, message || `The request failed with status ${code}.`);
  }
}

export const hasCode = (error: unknown, ...codes: number[]) => error instanceof ApiError && codes.includes(error.code);
export const isUnreachable = (error: unknown) => hasCode(error, 0, 502);
export const toError = (error: unknown) => (error instanceof Error ? error : new Error(String(error)));

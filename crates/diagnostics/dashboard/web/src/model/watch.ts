import { ApiError } from "./errors.ts";
import { field, textField } from "./json.ts";
import type { KubeObject } from "./types.ts";

export interface WatchEvent {
  type: "ADDED" | "MODIFIED" | "DELETED" | "BOOKMARK" | "ERROR";
  object: unknown;
}

export interface WatchState<T> {
  items: Map<string, T>;
  resourceVersion: string;
}

/** Extracts the items of a list response or of a watch event's object. */
export type Decoder<T> = (body: unknown) => T[];

export const keyOf = ({ metadata }: KubeObject) => `${metadata.namespace ?? ""}/${metadata.name}`;

/** Applies an event in place and returns whether the items changed. An ERROR event requires a relist, and throws. */
export function applyEvent<T extends KubeObject>(
  state: WatchState<T>,
  { type, object }: WatchEvent,
  decode: Decoder<T>,
): boolean {
  if (type === "ERROR") {
    state.resourceVersion = "";
    throw new ApiError(Number(field(object, "code")), textField(object, "message"));
  }
  state.resourceVersion = textField(object, "metadata", "resourceVersion") || state.resourceVersion;
  if (type === "BOOKMARK") return false;
  for (const item of decode(object)) {
    if (type === "DELETED") state.items.delete(keyOf(item));
    else state.items.set(keyOf(item), item);
  }
  return true;
}

/** Adds the type that list items lack, and drops managedFields to save memory. */
export function objectDecoder<T extends KubeObject>(apiVersion: string, kind: string): Decoder<T> {
  return (body) => {
    const items = (textField(body, "metadata", "name") ? [body] : (field(body, "items") ?? [])) as T[];
    return items.map((item) => ({
      ...item,
      apiVersion,
      kind,
      metadata: { ...item.metadata, managedFields: undefined },
    }));
  };
}

import { field } from "./json.ts";

/** Returns whether `live` is the object that an earlier attempt created, and is not being deleted. */
export const isStillCreated = (uid: string, live: unknown) =>
  field(live, "metadata", "uid") === uid && !field(live, "metadata", "deletionTimestamp");

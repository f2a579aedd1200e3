import assert from "node:assert/strict";
import { test } from "node:test";
import { groupByHelm } from "../src/model/helm.ts";

/** Each line is `OPERATION NAME [MANAGER [USER]]`. A name with a dot is a release record. */
function group(...lines: string[]) {
  const changes = lines.map((line) => {
    const [operation = "", name = "", manager = null, user = "ann"] = line.split(" ");
    const fields = operation === "Updated" ? [{ path: "metadata.labels.status" }] : [];
    const prefix = name.includes(".") ? "sh.helm.release.v1." : "";
    return { operation, kind: "Secret", namespace: "n", name: prefix + name, manager, user, fields };
  });
  return groupByHelm(changes).map(({ change, helm }) =>
    helm ? `${helm.release} ${helm.revision}: ${helm.members.map(({ name }) => name).join(" ")}` : change.name,
  );
}

test("an upgrade is one entry, with only Helm's writes", () => {
  const entries = group(
    "Deleted a.v1",
    "Created a.v3",
    "Created new",
    "Updated settings helm",
    "Updated edited kubectl-edit",
    "Updated other helm bob",
    "Updated a.v2 Helm",
    "Updated a.v3 Helm",
    "Created later",
  );
  assert.deepEqual(entries, ["a 3: new settings", "edited", "other", "later"]);
});

test("unfinished and ambiguous changes stay apart", () => {
  assert.equal(group("Created a.v1", "Created x", "Created a.v2", "Updated a.v1 Helm").length, 4);
  assert.deepEqual(
    group("Created db.v1", "Created web.v1", "Created web", "Created x", "Updated db.v1", "Updated web.v1"),
    ["db 1: ", "web 1: web", "x"],
  );
});

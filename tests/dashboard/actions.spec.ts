import { expect } from "@playwright/test";
import { app, create, field, kubectl, MARKUP } from "./cluster";
import { test } from "./fixtures";
import { act, button, card, confirm, editor, replaceLine, row, screenshot } from "./page";

const CRD = `apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: boats.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Boat, plural: boats}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, properties: {colour: {type: string}}}}
    additionalPrinterColumns: [{name: Colour, type: string, jsonPath: .colour}]
`;

const VOLUME = `      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}`;

test("scale, restart, cordon, drain and delete", async ({ page, link, namespace, expectedFailures }) => {
  // A diagnosis can overlap the deletion.
  expectedFailures.push(/^404 \/dashboard\/why/);
  const [deployment, pods] = [`deployment/web -n ${namespace}`, card(page, "Pods")];
  const [dialog, toast] = [page.getByRole("dialog"), page.getByRole("status", { name: "Notification" })];
  await create(namespace, app(0) + VOLUME);
  await kubectl(`autoscale ${deployment} --max=2`);
  await page.goto(await link(`/r/deployments.apps/${namespace}/web`));
  await button(page, "Scale").click();
  await expect(page.getByRole("spinbutton")).toHaveValue("0");
  await page.getByRole("spinbutton").fill("3");
  await expect(dialog.getByRole("alert")).toContainText(
    "HorizontalPodAutoscaler/web keeps the replicas between 1 and 2",
  );
  await expect(button(dialog, "Scale")).toBeDisabled();
  await screenshot(page, "scale");
  await page.getByRole("spinbutton").fill("1");
  await confirm(page, "Scale");
  await expect(toast).toContainText("autoscaler may change");
  await expect(row(pods, "web-")).toHaveText([/Running/]);

  const original = await field(`pods -n ${namespace}`, ".items[0].metadata.name");
  await act(page, "Restart");
  await expect(row(pods, original)).toBeHidden();
  await expect(row(pods, "web-")).toHaveText([/Running/]);

  await test.step("a new revision does not move the rollback's selection", async () => {
    await button(page, "Roll back").click();
    const first = dialog.getByRole("radio", { name: "Revision 1" });
    await expect(first).toBeChecked();
    await kubectl(`set env ${deployment} OTHER=1`);
    await expect(dialog.getByRole("radio")).toHaveCount(3);
    await expect(first).toBeChecked();
    await screenshot(page, "rollback");
    await confirm(page, "Cancel");
    await kubectl(`rollout status ${deployment}`);
  });

  await page.goto("/r/nodes/_/node-1");
  const cordoned = () => field("node/node-1", ".spec.unschedulable");
  try {
    await act(page, "Cordon");
    expect(await cordoned()).toBe("true");
    await act(page, "Uncordon");
    expect(await cordoned()).toBe("");
    await button(page, "Drain").click();
    await expect(row(dialog, `${namespace}/web-`).first()).toContainText(/Blocked.*is local/);
    await expect(button(dialog, "Drain")).toBeDisabled();
    await screenshot(page, "drain");
    await dialog.getByLabel("Stop pods with local volumes").check();
    // The drain outlasts an outage of the API server.
    expectedFailures.push(/^502 .*eviction/);
    await page.route("**/eviction", (route) => route.fulfill({ status: 502 }), { times: 1 });
    await confirm(page, "Drain");
    await expect(toast).toContainText("with a local volume may be down");
    expect(await cordoned()).toBe("true");
    expect(await field(`pods -n ${namespace}`, ".items[*].spec.nodeName")).toBe("");
  } finally {
    await kubectl("uncordon node-1");
  }

  await page.goBack();
  await button(page, "Delete").click();
  await confirm(page, "Cancel");
  expect(await field(deployment, ".metadata.name")).toBe("web");
  await act(page, "Delete");
  await expect(page.getByRole("heading", { name: "No Deployments" })).toBeVisible();
  expect(await kubectl(`get ${deployment} --ignore-not-found`)).toBe("");
});

test("a draft keeps its namespace, and a retry recreates a deleted object", async ({
  page,
  link,
  namespace,
  expectedFailures,
}) => {
  expectedFailures.push(/^40[49] .*configmaps/);
  const map = (name: string) => `{apiVersion: v1, kind: ConfigMap, metadata: {name: ${name}}, data: {note: Secret}}\n`;
  const stored = () => page.evaluate(() => JSON.stringify([localStorage, sessionStorage]));
  await kubectl(`create configmap taken -n ${namespace}`);
  await page.goto(await link("/create?ns=default"));
  await editor(page).fill("{kind: Secret, data: {password: c2VzYW1l}}");
  await expect(page.getByRole("link", { name: "New objects" })).toBeVisible();
  expect(await stored()).not.toContain("c2VzYW1l");
  await page.keyboard.press("Control+a");
  await page.keyboard.insertText(["kept", "deleted", "taken"].map(map).join("---\n"));
  await button(page, "Namespace: default").click();
  await page.getByRole("option", { name: namespace }).click();
  await expect.poll(stored).toContain(namespace);

  await page.goto("/r/configmaps?ns=kube-public");
  await page.getByRole("link", { name: "New objects" }).click();
  await expect(button(page, `Namespace: ${namespace}`)).toBeVisible();
  await button(page, "Create").click();
  await expect(row(page, "ConfigMap/")).toHaveText([/Created/, /Created/, /Failed/]);
  await kubectl(`delete configmap deleted taken -n ${namespace}`);
  await button(page, "Create").click();
  await expect(row(page, "ConfigMap/")).toHaveText([/Created.*earlier attempt/, /Created/, /Created/]);
  await kubectl(`get configmap kept deleted taken -n ${namespace}`);
});

test("a deleted PVC names the command that restores its data", async ({ page, link, namespace }) => {
  const spec = "{volumeName: gone, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}";
  await create(namespace, `{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: ${spec}}`);
  await kubectl(`delete pvc data -n ${namespace}`);
  await page.goto(await link(`/r/persistentvolumeclaims/${namespace}/data?tab=history`));
  await expect(page.getByText(`kubeadm restore-namespace ${namespace} --pvc data`)).toBeVisible();
  await expect(page.getByRole("heading", { name: "Deleted" })).toBeVisible();
  await expect(button(page, "Restore in editor")).toHaveCount(0);
});

test("an editing conflict loses neither change", async ({ page, link, namespace }) => {
  const object = `configmap settings -n ${namespace}`;
  const data = async (): Promise<unknown> => JSON.parse(await field(object, ".data"));
  await kubectl(`create ${object} --from-literal=mine=old --from-literal=theirs=old`);
  await page.goto(await link(`/r/configmaps/${namespace}/settings?tab=yaml`));
  await replaceLine(page, "mine: old", "mine: new");
  await button(page, "Review changes").click();
  await expect(page.getByRole("insertion")).toContainText("mine: new");
  await kubectl(`patch ${object} -p {"data":{"theirs":"new"}}`);
  await button(page, "Apply").click();
  await expect(page.getByRole("dialog", { name: "Conflict" })).toContainText("theirs: new");
  expect(await data()).toEqual({ mine: "old", theirs: "new" });
  await button(page, "Merge and review").click();
  await confirm(page, "Apply");
  await expect.poll(data).toEqual({ mine: "new", theirs: "new" });
});

test("a CRD has a live, searchable and linkable table", async ({ page, link, namespace }) => {
  const boat = (name: string, colour: string) =>
    create(namespace, JSON.stringify({ apiVersion: "example.com/v1", kind: "Boat", metadata: { name }, colour }));
  await create(namespace, CRD);
  await expect(() => boat("skiff", "green")).toPass();
  await page.goto(await link(`/r/boats.example.com?ns=${namespace}`));
  await expect(page.getByRole("columnheader", { name: "Colour" })).toBeVisible();
  await boat("dinghy", MARKUP);
  await expect(row(page, "dinghy")).toContainText(MARKUP);

  await page.keyboard.type("/green");
  await expect(page).toHaveURL(/q=green/);
  await page.reload();
  await expect(row(page, /skiff|dinghy/)).toHaveText([/skiff/]);
  await page.keyboard.press("j");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("heading", { name: "skiff" })).toBeVisible();
});

import { expect } from "@playwright/test";
import { app, create, field, kubectl, MARKUP } from "./cluster";
import { test } from "./fixtures";
import { act, button, card, confirm, replaceLine, row } from "./page";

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

test("scale, restart, cordon, drain and delete", async ({ page, link, namespace, expectedFailures }) => {
  // A diagnosis can overlap the deletion.
  expectedFailures.push(/^404 \/dashboard\/why/);
  const [deployment, pods] = [`deployment/web -n ${namespace}`, card(page, "Pods")];
  await create(namespace, app(0));
  await page.goto(await link(`/r/deployments.apps/${namespace}/web`));
  await button(page, "Scale").click();
  await expect(page.getByRole("spinbutton")).toHaveValue("0");
  await page.getByRole("spinbutton").fill("1");
  await confirm(page, "Scale");
  await expect(row(pods, "web-")).toHaveText([/Running/]);

  const original = await field(`pods -n ${namespace}`, ".items[0].metadata.name");
  await act(page, "Restart");
  await expect(row(pods, original)).toBeHidden();
  await expect(row(pods, "web-")).toHaveText([/Running/]);

  await page.goto("/r/nodes/_/node-1");
  const cordoned = () => field("node/node-1", ".spec.unschedulable");
  try {
    await act(page, "Cordon");
    expect(await cordoned()).toBe("true");
    await act(page, "Uncordon");
    expect(await cordoned()).toBe("");
    await act(page, "Drain");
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

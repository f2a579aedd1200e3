import { expect, type Page } from "@playwright/test";
import { app, create, field, kubectl } from "./cluster";
import { test } from "./fixtures";
import { act, button, card, confirm, navigate, row, screenshot } from "./page";

async function find(page: Page, query: string, option: string) {
  await button(page, "Search").click();
  await page.getByRole("combobox").fill(query);
  await expect(page.getByText("Searching…")).toBeHidden();
  await screenshot(page, "search");
  await page.getByRole("option", { name: option }).click();
}

test("Ingress, RBAC and Node pages are found by name", async ({ page, link, namespace }) => {
  for (const object of [
    "service clusterip shop --tcp=80",
    "ingress shop --rule=shop.test/cart*=shop:80,tls=shop-tls --rule=shop.test/pay=shop:81 --default-backend=gone:80",
    "role shop-reader --verb=get,list --resource=configmaps,deployments.apps --resource-name=prices",
    `rolebinding shop-staff --role=shop-reader --group=staff --serviceaccount=${namespace}:default`,
  ])
    await kubectl(`create ${object} -n ${namespace}`);
  await page.goto(await link(`/r/nodes?ns=${namespace}`));

  await find(page, "ing/shop", "shop Ingress");
  await expect(row(card(page, "Routes"), /:8/)).toHaveText([
    /shop.test\/cartPrefixshop:80 Secret\/shop-tls/,
    /No such port/,
    /Any host.*Service not found/,
  ]);
  await screenshot(page, "ingress");

  await find(page, "shop", "shop-reader Role");
  await expect(row(card(page, "Rules"), "configmaps").getByRole("cell")).toHaveText([
    "configmaps",
    "core",
    "prices",
    "getlist",
  ]);
  await expect(card(page, "Bindings")).toContainText("Group staff");
  await screenshot(page, "role");
  await page.getByRole("link", { name: "shop-staff" }).click();
  await expect(card(page, "Grant")).toContainText(`Namespace ${namespace}`);
  await expect(card(page, "Rules")).toContainText("deployments");
  await screenshot(page, "binding");
  await page.getByRole("link", { name: `${namespace}/default` }).click();
  await expect(row(card(page, "Bindings"), "shop-staff")).toContainText("shop-reader");

  await navigate(page, "Nodes");
  await page.getByRole("link", { name: "node-1" }).click();
  await expect(row(card(page, "Resources"), "memory")).toContainText(/\(\d+%\).*GiB/);
  await expect(card(page, "Network")).toContainText(await field("node/node-1", ".spec.podCIDR"));
  await screenshot(page, "node");
});

test("a CronJob is suspended, run and resumed", async ({ page, link, namespace }) => {
  await kubectl(`create cronjob report -n ${namespace} --image=nginx:debian --schedule=@yearly -- true`);
  const suspended = () => field(`cronjob/report -n ${namespace}`, ".spec.suspend");
  await page.goto(await link(`/r/cronjobs.batch/${namespace}/report`));
  await act(page, "Suspend");
  expect(await suspended()).toBe("true");
  await act(page, "Run now");
  await page.getByRole("link", { name: "CronJob/report" }).click();
  await expect(row(card(page, "Recent Jobs"), "report-manual-")).toContainText("Complete");
  await screenshot(page, "cronjob");
  await act(page, "Resume");
  expect(await suspended()).toBe("false");
});

test("bulk actions reach only the selected objects", async ({ page, link, namespace, expectedFailures }) => {
  const deployment = (name: string) => app(0).replace("name: web", `name: ${name}`);
  await create(namespace, ["keep", "old-a", "old-b"].map(deployment).join("---\n"));
  const all = (path: string) => field(`deployments -n ${namespace}`, `.items[*].metadata.${path}`);
  await page.goto(await link(`/r/deployments.apps?ns=${namespace}`));
  await page.getByLabel("Select keep").check();
  await page.getByLabel("Select old-b").check();
  await act(page, "Restart");
  expect(await all("generation")).toBe("2 1 2");

  // A row that the filter hides is spared, and so is an object that is recreated before the confirmation.
  expectedFailures.push(/^409 /);
  await page.getByLabel("Select all").check();
  await page.getByLabel("Filter").fill("old-");
  await screenshot(page, "selection");
  await button(page, "Delete").click();
  await kubectl(`delete deployment old-b -n ${namespace}`);
  await create(namespace, deployment("old-b"));
  const dialog = page.getByRole("dialog");
  await button(dialog, "Delete").click();
  await expect(dialog).toContainText("1 of 2 failed");
  await expect(dialog.getByRole("listitem")).toHaveText([/old-b.*UID/]);
  await screenshot(page, "bulk");
  await confirm(page, "Cancel");
  expect(await all("name")).toBe("keep old-b");
});

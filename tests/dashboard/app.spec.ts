import { expect } from "@playwright/test";
import { app, field, MARKUP } from "./cluster";
import { test } from "./fixtures";
import {
  act,
  button,
  card,
  confirm,
  editor,
  forbidReload,
  navigate,
  openTab,
  replaceLine,
  row,
  scanUntil,
} from "./page";

const SERVICE =
  "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}";

test("create an app, break it, find out why, and roll back", async ({ page, link, namespace }) => {
  await page.goto(await link(`/create?ns=${namespace}`));
  const checkNoReload = await forbidReload(page);
  const [panel, log] = [page.getByRole("tabpanel"), page.getByRole("log")];
  const pods = card(page, "Pods");

  await test.step("it becomes Ready", async () => {
    await editor(page).fill(`${app(2)}---\n${SERVICE}`);
    await button(page, "Create").click();
    await row(page, "Created").first().getByRole("link").click();
    await expect(row(pods, /1\/1.*Running/)).toHaveCount(2);
    await expect(card(page, "Details")).toContainText("2/2");
  });

  await test.step("annotations and the logs of all pods are text", async () => {
    await expect(card(page, "Metadata")).toContainText(MARKUP);
    await expect(panel.locator("img, script")).toHaveCount(0);
    await openTab(page, "Logs");
    for (const pod of (await field(`pods -n ${namespace}`, ".items[*].metadata.name")).split(" ")) {
      await expect(log).toContainText(`${pod} is working`);
    }
    await expect(log).toContainText(MARKUP);
    await expect(panel.locator("img, script")).toHaveCount(0);
  });

  await test.step("a command runs, and another tab follows its output in the log", async () => {
    const other = await page.context().newPage();
    await other.goto(page.url());
    await expect(other.getByRole("log")).toContainText("is working");
    await page.bringToFront();
    await openTab(page, "Terminal");
    const shell = page.getByRole("group", { name: "Shell" });
    await expect(shell).toContainText(/[~/] #/, { useInnerText: true });
    await page.keyboard.insertText(
      String.raw`printf '\033[38;2;250;200;100m%s\033[0m\n' answer$((6 * 7)) | tee /proc/1/fd/1`,
    );
    await page.keyboard.press("Enter");
    await expect(shell.getByText("answer42")).toHaveCSS("color", "rgb(250, 200, 100)");
    await expect(other.getByRole("log")).toContainText("answer42");
    await other.close();
  });

  await test.step("an edit breaks it", async () => {
    await openTab(page, "YAML");
    await replaceLine(page, "value: working", "value: broken");
    await button(page, "Review changes").click();
    await expect(page.getByRole("insertion")).toContainText("value: broken");
    expect(await field(`deployment/web -n ${namespace}`, "..env[0].value")).toBe("working");
    await confirm(page, "Apply");
  });

  await test.step("the overview leads to why", async () => {
    await navigate(page, "Overview");
    await expect(page.getByRole("img", { name: "Node memory over time" })).toBeVisible();
    await scanUntil(page, "CrashLoop");
    await card(page, "Problems")
      .getByRole("link", { name: /web Deployment.*CrashLoop/ })
      .first()
      .click();
    await expect(panel).toContainText("CrashLoop");
    await expect(panel).toContainText("is broken");
    await expect(panel).toContainText(MARKUP);
  });

  await test.step("history shows the change", async () => {
    await openTab(page, "History");
    const change = panel.getByRole("region").filter({ hasText: "Updated" }).filter({ hasText: "kube-dashboard" });
    await expect(change.getByRole("deletion")).toContainText("value: working");
    await expect(change.getByRole("insertion")).toContainText("value: broken");
  });

  await test.step("rolling back fixes it", async () => {
    await openTab(page, "Summary");
    await act(page, "Roll back");
    expect(await field(`deployment/web -n ${namespace}`, "..env[0].value")).toBe("working");
    await expect(row(pods, "web-")).toHaveText([/1\/1.*Running/, /1\/1.*Running/]);
    await navigate(page, "Overview");
    await scanUntil(page, "No problems found");
    await navigate(page, "Topology");
    for (const name of ["Service web", "Deployment web", "Pod web-", "Node node-1"]) {
      await expect(page.getByRole("group", { name: "Topology" }).getByRole("link", { name }).first()).toBeVisible();
    }
  });
  await checkNoReload();
});

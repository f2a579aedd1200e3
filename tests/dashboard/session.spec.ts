import { readFile } from "node:fs/promises";
import { expect } from "@playwright/test";
import { kubectl, run } from "./cluster";
import { test } from "./fixtures";
import { forbidReload, row, screenshot } from "./page";

test("a link works once, and its session serves reloads and new tabs", async ({
  page,
  context,
  link,
  namespace,
  expectedFailures,
}) => {
  const url = await link(`/r/serviceaccounts?ns=${namespace}`);
  await page.goto(url);
  await expect(row(page, "default")).toBeVisible();
  expect(page.url()).not.toContain("token");
  expect(await context.cookies()).toEqual([]);

  // The overview has more watches than a browser has HTTP/1.1 connections to one host.
  const tab = await context.newPage();
  let watches = 0;
  tab.on("websocket", (socket) => socket.once("framereceived", () => watches++));
  await tab.goto("/");
  await expect.poll(() => watches).toBeGreaterThan(6);
  await page.reload();
  await expect(row(page, "default")).toBeVisible();
  await kubectl(`create serviceaccount added -n ${namespace}`);
  await expect(row(page, "added")).toBeVisible();
  await tab.close();

  expectedFailures.push(/^401 \/dashboard\/session/);
  await page.evaluate(() => localStorage.clear());
  await page.goto("about:blank");
  await page.goto(url);
  await expect(page.getByRole("alert")).toContainText("already used");
  expect((await context.request.get("/api/v1/secrets")).status()).toBe(401);
});

test("the page recovers from a hung and a restarted API server", async ({
  page,
  link,
  namespace,
  expectedFailures,
}) => {
  await kubectl(`create configmap before -n ${namespace}`);
  await page.clock.install();
  await page.goto(await link(`/r/configmaps?ns=${namespace}`));
  const checkNoReload = await forbidReload(page);
  const live = page.getByText("Live", { exact: true });
  await expect(live).toBeVisible();

  expectedFailures.push(/^(403|429|502|503) \/(api|version)/);
  const status = JSON.parse(await run("coxswain", ["status", "-o=json"])) as {
    components: { name: string; pid: number }[];
  };
  const server = status.components.find(({ name }) => name === "kube-apiserver");
  if (!server?.pid) throw new Error("kube-apiserver is not running");
  const banner = page.getByText("Disconnected from the API server");
  process.kill(server.pid, "SIGSTOP");
  try {
    // The next heartbeat, and then its timeout.
    await page.clock.fastForward(5000);
    await page.clock.fastForward(10_000);
    await expect(banner).toBeVisible();
    await expect(live).toBeHidden();
    await screenshot(page, "hung");
  } finally {
    process.kill(server.pid, "SIGCONT");
  }
  await expect(live).toBeVisible();

  process.kill(server.pid, "SIGKILL");
  try {
    await expect(banner).toBeVisible();
    await expect(row(page, "before")).toBeVisible();
  } finally {
    // `up` restarts nothing until the last thread of the killed process has exited.
    const state = () => readFile(`/proc/${String(server.pid)}/status`, "utf8").catch(() => "gone");
    await expect.poll(state).toMatch(/^gone$|State:\tZ.*Threads:\t1\n/s);
    await run("coxswain", ["up", "--no-restart"]);
  }
  await kubectl(`delete configmap before -n ${namespace}`);
  await expect(banner).toBeHidden();
  await expect(row(page, "before")).toBeHidden();
  await kubectl(`create configmap after -n ${namespace}`);
  await expect(row(page, "after")).toBeVisible();
  await checkNoReload();
});

import { expect } from "@playwright/test";
import { create, kubectl } from "./cluster";
import { test } from "./fixtures";
import { act, button, confirm, row, screenshot, sessionHeaders } from "./page";

/** Logs 12,000 lines, and serves the credentials that it receives and a large file. */
const POD = `apiVersion: v1
kind: Pod
metadata: {name: echo, labels: {app: echo}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: echo
    image: nginx:debian
    ports: [{name: http, containerPort: 8080}]
    command:
    - sh
    - -c
    - |
      seq 100000 >/tmp/large
      echo 'user root; events {} http { access_log off; server { listen 8080; location /large { root /tmp; }
        location / { return 200 "received [$http_cookie$http_authorization$http_referer]"; } } }' >/tmp/conf
      nginx -c /tmp/conf
      seq 12000 | sed 's/.*/order #&;/'
      exec sleep 3600
---
{apiVersion: v1, kind: Service, metadata: {name: echo}, spec: {selector: {app: echo}, ports: [{port: 80, targetPort: http}]}}`;

test("older logs and port forwarding", async ({
  page,
  context,
  request,
  link,
  namespace,
  baseURL,
  otherHosts,
  expectedFailures,
}) => {
  await expect(() => kubectl(`get serviceaccount default -n ${namespace}`)).toPass();
  await create(namespace, POD);
  await expect(async () => expect(await kubectl(`logs echo --tail=1 -n ${namespace}`)).toContain("#12000;")).toPass();
  const [headers] = await Promise.all([
    sessionHeaders(page),
    page.goto(await link(`/r/services/${namespace}/echo?tab=logs`)),
  ]);
  const [log, panel] = [page.getByRole("log"), page.getByRole("tabpanel")];

  await test.step("the search covers lines that are not loaded", async () => {
    await expect(panel.getByText("500 lines", { exact: true })).toBeVisible();
    const search = page.getByLabel("Search the log");
    await search.fill("ORDER #7;");
    await expect(log).toHaveText("order #7;");
    await search.fill("absent");
    await expect(panel).toContainText("No line matches in the whole log");
    await search.clear();
  });

  await test.step("older lines load above the first one", async () => {
    await button(page, "Load older lines").click();
    await expect(panel).toContainText("2,500 lines");
    await expect(log.getByText("#11500;")).toBeInViewport();
    await screenshot(page, "logs");
    await button(page, "Load older lines").click();
    await expect(panel).toContainText("12,000 lines");
    await button(page, "Resume following").click();
    await expect(log.getByText("#12000;")).toBeInViewport();
  });

  await button(page, "Forward port").click();
  await expect(page.getByLabel("Pod port")).toHaveValue("8080");
  await screenshot(page, "forward-dialog");
  await confirm(page, "Forward");
  const forwarded = row(page, "echo").getByRole("link").first();
  const address = await forwarded.innerText();
  otherHosts.push(address);

  await test.step("the pod's page shares nothing with the dashboard", async () => {
    await context.addCookies([{ name: "private", value: "1", url: baseURL }]);
    const [tab] = await Promise.all([context.waitForEvent("page"), forwarded.click()]);
    await expect(tab.locator("body")).toHaveText("received []");
    expect(await tab.evaluate(() => [localStorage.length, sessionStorage.length, !!opener])).toEqual([0, 0, false]);
    await tab.close();
    expect((await request.get("/api", { headers: { ...headers, origin: `http://${address}` } })).status()).toBe(403);
    expect((await request.get("/dashboard/forwards")).status()).toBe(401);
    const large = await (await request.get(`http://${address}/large`)).text();
    expect(large === Array.from({ length: 100_000 }, (_, index) => `${index + 1}\n`).join("")).toBe(true);
  });

  const start = (change: object) =>
    request.post("/dashboard/forwards", { headers, data: { namespace, pod: "echo", port: 81, ...change } });
  await test.step("failures are reported", async () => {
    expect((await start({ pod: "echo/exec" })).status()).toBe(400);
    expect((await start({ port: 0 })).status()).toBe(400);
    expect((await start({ localPort: 18081 })).status()).toBe(200);
    expect((await start({ localPort: 18081 })).status()).toBe(409);
    await expect(request.get("http://127.0.0.2:18081")).rejects.toThrow();
    await expect(row(page, ":18081")).toContainText("refused");
    await screenshot(page, "forwards");
  });

  await test.step("stopping and signing out close the ports", async () => {
    const closed = (address: string) =>
      expect(() => expect(request.get(`http://${address}`)).rejects.toThrow("ECONNREFUSED")).toPass();
    await button(row(page, ":18081"), "Stop").click();
    await closed("127.0.0.2:18081");
    expectedFailures.push(/^401 /);
    await act(page, "Sign out");
    await closed(address);
  });
});

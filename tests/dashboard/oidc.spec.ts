import { writeFile } from "node:fs/promises";
import { expect } from "@playwright/test";
import { Daemon, kubectl, serverFlags } from "./cluster";
import { test } from "./fixtures";
import { CLIENT, ISSUER, startIssuer } from "./issuer";
import { button, row, screenshot, sessionHeaders } from "./page";

const ORIGIN = "http://127.0.0.1:8090";
let daemon: Daemon;
let issuer: Awaited<ReturnType<typeof startIssuer>> | undefined;

test.use({ baseURL: ORIGIN, ignoreHTTPSErrors: true });

test.beforeAll(async () => {
  await writeFile("client-secret", `\ufeff${CLIENT.client_secret}\r\n`);
  const flags = [
    `--oidc-issuer-url=${ISSUER}`,
    `--oidc-client-id=${CLIENT.client_id}`,
    "--oidc-client-secret-file=client-secret",
    "--oidc-ca-file=issuer.crt",
    "--oidc-auth-param=prompt=consent",
  ];
  daemon = new Daemon("kube-dashboard", [...(await serverFlags()), ...flags], "stderr");
  await daemon.nextUrl();
});

test.afterAll(async () => {
  issuer?.stop();
  await daemon.stop();
});

test("single sign-on", async ({ page, request, namespace, expectedFailures, otherHosts }) => {
  expectedFailures.push(/^40[13] /, /^502 \/dashboard\/oidc/);
  otherHosts.push(new URL(ISSUER).host);
  await kubectl(`create rolebinding alice -n ${namespace} --clusterrole=view --user=oidc:alice`);
  const [start, alert, path] = [
    button(page, "Sign in with SSO"),
    page.getByRole("alert"),
    `/r/serviceaccounts?ns=${namespace}`,
  ];

  await page.goto(path);
  await start.click();
  await expect(alert).toContainText("Connection refused");
  issuer = await startIssuer(`${ORIGIN}/oidc/callback`);
  const { issued, revoke } = issuer;

  await test.step("a refusal and a response for another tab are reported", async () => {
    await start.click();
    await page.getByText("Deny").click();
    await expect(alert).toContainText("access_denied");
    await screenshot(page, "sign-in");
    await start.click();
    await expect(page.getByText("Deny")).toBeVisible();
    await page.goto("/oidc/callback?code=other&state=other");
    await expect(alert).toContainText("not started in this tab");
  });

  await start.click();
  const [callback, headers] = await Promise.all([
    page.waitForRequest((sent) => sent.method() === "PUT"),
    sessionHeaders(page),
    page.getByText("Continue as alice").click(),
  ]);
  await expect(page.getByText("oidc:alice")).toBeVisible();
  await expect(row(page, "default")).toBeVisible();
  await expect(page).toHaveURL(path);
  const status = async () => (await request.get(`/api/v1/namespaces/${namespace}/pods`, { headers })).status();

  await test.step("the session outlives its first ID token, and the browser sees no token", async () => {
    await expect.poll(() => issued.length).toBeGreaterThan(2);
    const [, claims = ""] = issued[0]?.id_token.split(".") ?? [];
    const { exp } = JSON.parse(Buffer.from(claims, "base64url").toString()) as { exp: number };
    await expect.poll(Date.now).toBeGreaterThan((exp + 1) * 1000);
    expect(await status()).toBe(200);
    const stored = await page.evaluate(() => JSON.stringify([localStorage, sessionStorage, document.cookie]));
    for (const { id_token, refresh_token } of issued) {
      expect(stored).not.toContain(id_token);
      expect(stored).not.toContain(refresh_token);
    }
  });

  await test.step("revoking the grant ends the session", async () => {
    await revoke();
    await expect(start).toBeVisible();
    expect(await status()).toBe(401);
  });

  for (const [change, message] of [
    [{ verifier: "other" }, "state does not match"],
    [{ iss: "other" }, "another issuer"],
    [{}, "invalid_grant"],
  ] as const) {
    const data = { ...(callback.postDataJSON() as object), ...change };
    const response = await request.put("/dashboard/oidc", { data, headers: { origin: ORIGIN } });
    expect(await response.json()).toMatchObject({ code: 401, message: expect.stringContaining(message) });
  }
});

// kube-dashboard as a shared service: TLS, and sign-in with a token.
import { once } from "node:events";
import { connect } from "node:tls";
import { expect } from "@playwright/test";
import { app, create, Daemon, field, kubectl, MARKUP, run, serverFlags } from "./cluster";
import { test } from "./fixtures";
import {
  act,
  button,
  card,
  editor,
  navigate,
  openTab,
  replaceLine,
  row,
  scanUntil,
  screenshot,
  sessionHeaders,
} from "./page";

const PORT = 8090;
let daemon: Daemon;

const issueCertificate = (name: string) =>
  run(
    "openssl",
    `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -out tls.crt -subj /CN=${name}`.split(
      " ",
    ),
  );

async function servedName() {
  const socket = connect({ host: "127.0.0.1", port: PORT, rejectUnauthorized: false });
  await once(socket, "secureConnect");
  const name = socket.getPeerCertificate().subject.CN;
  socket.destroy();
  return name;
}

test.use({ baseURL: `https://127.0.0.1:${PORT}`, ignoreHTTPSErrors: true });

test.beforeAll(async () => {
  await issueCertificate("first");
  const files = ["--tls-cert-file=tls.crt", "--tls-private-key-file=tls.key"];
  daemon = new Daemon("kube-dashboard", [...(await serverFlags()), ...files], "stderr");
  await daemon.nextUrl();
});

test.afterAll(() => daemon.stop());

test("a read-only user can change nothing and sees no other namespace", async ({
  page,
  request,
  namespace,
  expectedFailures,
}) => {
  expectedFailures.push(/^403 \/api/, /^401 \/dashboard\/session/);
  await create(namespace, app(0));
  await kubectl(`create serviceaccount reader -n ${namespace}`);
  await kubectl(`create rolebinding reader -n ${namespace} --clusterrole=view --serviceaccount=${namespace}:reader`);
  await expect(() =>
    kubectl(`auth can-i list pods -n ${namespace} --as=system:serviceaccount:${namespace}:reader`),
  ).toPass();
  const token = await kubectl(`create token reader -n ${namespace}`);

  await page.goto("/r/deployments.apps");
  await page.getByLabel("Bearer token").fill("wrong");
  await button(page, "Sign in").click();
  await expect(page.getByRole("alert")).toContainText("invalid");
  await page.getByLabel("Bearer token").fill(token);
  const [headers] = await Promise.all([sessionHeaders(page), button(page, "Sign in").click()]);
  expect(await page.evaluate(() => JSON.stringify([localStorage, sessionStorage]))).not.toContain(token);

  await test.step("the controls are disabled", async () => {
    await page.getByLabel("Select web").check();
    await expect(button(page, "Delete")).toBeDisabled();
    await row(page, "web").getByRole("link", { name: "web" }).click();
    for (const name of ["Scale", "Restart", "Roll back", "Delete"]) {
      await expect(button(page, name)).toHaveAttribute("title", /do not have permission/);
      await expect(button(page, name)).toBeDisabled();
    }
    await expect(button(page, "Forward port")).toBeHidden();
    await openTab(page, "YAML");
    await expect(editor(page)).toHaveAttribute("aria-readonly", "true");
    await openTab(page, "Terminal");
    await expect(page.getByRole("alert")).toContainText("pods/exec");
    await openTab(page, "History");
    await expect(page.getByRole("alert")).toContainText("system:history-viewer");
    await button(page, "Create from YAML").click();
    await expect(page.getByRole("main")).toContainText("do not have permission to create");
  });

  await test.step("other namespaces are hidden", async () => {
    await navigate(page, "Services");
    await button(page, `Namespace: ${namespace}`).click();
    const input = page.getByRole("combobox", { name: "Namespaces cannot be listed" });
    await expect(input).toBeVisible();
    await expect(page.getByRole("option")).toContainText([namespace]);
    await expect(page.getByRole("option")).toHaveCount(1);
    await input.fill("kube-system");
    await input.press("Enter");
    await expect(page.getByRole("alert")).toContainText("Access denied");
    await expect(row(page, "kube-dns")).toBeHidden();
  });

  const list = `/apis/apps/v1/namespaces/${namespace}/deployments`;
  await test.step("the server refuses as well", async () => {
    for (const [method, path, code] of [
      ["GET", list, 200],
      ["GET", `/dashboard/why?target=deployment/web&namespace=${namespace}`, 200],
      ["POST", "/dashboard/forwards", 403],
      ["POST", list, 403],
      ["PUT", `${list}/web`, 403],
      ["PATCH", `${list}/web/scale`, 403],
      ["DELETE", `${list}/web`, 403],
      ["GET", "/api/v1/pods", 403],
      ["GET", "/dashboard/why?target=service/kube-dns&namespace=kube-system", 403],
    ] as const) {
      expect((await request.fetch(path, { method, headers })).status(), `${method} ${path}`).toBe(code);
    }
    expect(await field(`deployment/web -n ${namespace}`, ".metadata.generation")).toBe("1");
  });

  expectedFailures.push(/^401 /);
  await act(page, "Sign out");
  await expect(page.getByLabel("Bearer token")).toBeVisible();
  expect((await request.get(list, { headers })).status()).toBe(401);
});

test("the scan and the timeline show one namespace and nothing of another", async ({
  page,
  request,
  namespace,
  expectedFailures,
}) => {
  expectedFailures.push(/^403 /);
  const other = `other-${namespace}`;
  await kubectl(`create namespace ${other}`);
  for (const [ns, name] of [
    [namespace, "settings"],
    [other, "classified"],
  ] as const) {
    await kubectl(`create configmap ${name} -n ${ns} --from-literal=colour=red`);
    await kubectl(`patch configmap ${name} -n ${ns} -p`, JSON.stringify({ data: { colour: `${MARKUP}\nblue` } }));
    await kubectl(`delete configmap ${name} -n ${ns} --cascade=foreground`);
    await create(ns, `${app(1)}        envFrom: [{configMapRef: {name: ${name}}}]`);
  }
  await kubectl(`create secret generic classified -n ${namespace}`);
  await kubectl(`create cronjob report -n ${namespace} --image=nginx:debian --schedule=@yearly`);
  await kubectl(`patch cronjob report -n ${namespace} -p {"spec":{"startingDeadlineSeconds":0}}`);
  for (const role of ["view", "system:history-viewer"]) {
    await kubectl(
      `create rolebinding ${role} -n ${namespace} --clusterrole=${role} --serviceaccount=${namespace}:default`,
    );
  }
  // The command exits with 3 when it finds a cause.
  const why = (scope: string) =>
    run("coxswain", ["why", scope, "-o=json"]).catch(({ stdout }: { stdout: string }) => stdout);
  await expect.poll(() => why("-A")).toContain("classified");

  await page.goto(`/?ns=${namespace}`);
  await page.getByLabel("Bearer token").fill(await kubectl(`create token default -n ${namespace}`));
  const [headers] = await Promise.all([sessionHeaders(page), button(page, "Sign in").click()]);

  await test.step("the problems are those of coxswain why", async () => {
    const problems = card(page, "Problems");
    await scanUntil(page, "settings");
    const { findings } = JSON.parse(await why(`-n=${namespace}`)) as { findings: { cause: string }[] };
    await expect(problems.locator(".badge.error")).toHaveText(findings.map(({ cause }) => cause));
    await button(problems.getByRole("listitem").filter({ hasText: "settings" }), "Evidence and fix").click();
    await expect(problems).toContainText(/Undo.*coxswain history/);
    await expect(problems.getByRole("link", { name: "report CronJob" })).toContainText("Suspected:");
    await problems.getByText("Not checked").click();
    await expect(problems.getByRole("group")).toContainText(/nodes/i);
    await screenshot(page, "problems");
  });

  await test.step("the timeline has changes and their users, and controllers on request", async () => {
    await navigate(page, "Timeline");
    await expect(row(page, "ConfigMap/settings")).toHaveText([
      /Deleted.*admin/,
      /Terminating.*admin/,
      /Updated/,
      /Created/,
    ]);
    expect(await row(page, "data.colour").getByRole("insertion").innerText()).toBe(`${MARKUP}\nblue`);
    await expect(row(page, "system:kube-scheduler")).toHaveCount(0);
    await screenshot(page, "timeline");
    await page.getByLabel("Include controllers").check();
    await expect(row(page, "system:kube-scheduler").first()).toBeVisible();
    await page.getByLabel("Filter").fill("deleted settings");
    await expect(row(page, "ago")).toHaveCount(1);
    await page.getByRole("link", { name: "ConfigMap/settings" }).click();
    await expect(page.getByRole("tabpanel")).toContainText("colour");
  });

  for (const ns of [namespace, other, ""]) {
    for (const path of [
      `/dashboard/scan?namespace=${ns}`,
      `/apis/history.coxswain.io/v1/${ns && `namespaces/${ns}/`}timeline?controllers=true`,
    ]) {
      const text = await (await request.get(path, { headers })).text();
      expect(text, path).toMatch(ns === namespace ? "settings" : /forbidden/i);
      expect(text, path).not.toContain("classified");
      if (ns !== other) expect(text, path).not.toContain(other);
    }
  }
  await kubectl(`delete namespace ${other} --wait=false`);
});

test("unsaved edits outlive a session only for their author", async ({ page, namespace, expectedFailures }) => {
  expectedFailures.push(/^40[13] /);
  for (const name of ["author", "other"]) {
    await kubectl(`create serviceaccount ${name} -n ${namespace}`);
  }
  await kubectl(`create rolebinding edit -n ${namespace} --clusterrole=edit --group=system:serviceaccounts`);
  const signIn = async (name: string) => {
    await page.evaluate(() => localStorage.clear());
    await page.reload();
    await page.getByLabel("Bearer token").fill(await kubectl(`create token ${name} -n ${namespace}`));
    await button(page, "Sign in").click();
    await expect(page.getByText(`${namespace}:${name}`)).toBeVisible();
    await expect(editor(page)).toBeVisible();
  };
  await page.goto(`/create?ns=${namespace}`);
  await signIn("author");
  await editor(page).click();
  await page.keyboard.insertText("private: text");
  await expect(page.getByRole("link", { name: "New objects" })).toBeVisible();
  await signIn("author");
  await expect(editor(page)).toContainText("private: text");
  await signIn("other");
  await expect(editor(page)).not.toContainText("private: text");

  await test.step("the editor offers to sign in again once the token is rejected", async () => {
    await kubectl(`create configmap settings -n ${namespace} --from-literal=mine=old`);
    await page.goto(`/r/configmaps/${namespace}/settings?tab=yaml`);
    await replaceLine(page, "mine: old", "mine: new");
    // A real token lives for at least ten minutes.
    await page.route("**/api/v1/**", (route) => route.fulfill({ status: 401 }));
    await page.reload();
    await expect(page.getByText("Your edits are kept")).toBeVisible();
    await button(page, "Sign in again").click();
    await page.unrouteAll();
    await page.getByLabel("Bearer token").fill(await kubectl(`create token other -n ${namespace}`));
    await button(page, "Sign in").click();
    await expect(editor(page)).toContainText("mine: new");
  });
});

test("health, metrics, Host check and certificate reload", async ({ request }) => {
  expect((await request.get("/", { headers: { host: "other.test" } })).status()).toBe(403);
  const text = async (path: string) => (await request.get(`http://127.0.0.1:10243${path}`)).text();
  expect(await text("/readyz")).toBe("ok");
  expect(await text("/metrics")).toContain('dashboard_requests_total{code="403",route="page"} 1');
  expect(await servedName()).toBe("first");
  await issueCertificate("renewed");
  await expect.poll(servedName).toBe("renewed");
});

import { randomBytes } from "node:crypto";
import { test as base, expect } from "@playwright/test";
import { Daemon, kubectl } from "./cluster";

interface Fixtures {
  /** Failed requests that the test expects, matched against "CODE PATH". Chromium logs each as a console error. */
  expectedFailures: RegExp[];
  namespace: string;
  /** The hosts besides the dashboard that the browser may contact. */
  otherHosts: string[];
  /** Returns a one-time link of `coxswain dashboard` to this path. */
  link: (path: string) => Promise<string>;
}

export const test = base.extend<Fixtures, { local: { daemon: Daemon; origin: string } }>({
  local: [
    async ({}, use) => {
      const daemon = new Daemon("coxswain", ["dashboard"]);
      await use({ daemon, origin: new URL(await daemon.nextUrl()).origin });
      await daemon.stop();
    },
    { scope: "worker" },
  ],
  baseURL: ({ local }, use) => use(local.origin),
  link: ({ local }, use) => use(async (path) => path + new URL(await local.daemon.newLink()).hash),
  namespace: async ({}, use) => {
    const name = `test-${randomBytes(3).toString("hex")}`;
    await kubectl(`create namespace ${name}`);
    await use(name);
    await kubectl(`delete namespace ${name} --wait=false`);
  },
  otherHosts: ({}, use) => use([]),
  expectedFailures: [
    async ({ context, baseURL, otherHosts }, use) => {
      const problems: string[] = [];
      // The metrics API may still be starting, and has no samples of new pods.
      const expected = [/^(404|503) \/apis\/metrics\.k8s\.io\//];
      const checkHost = (url: string) => {
        if (![new URL("/", baseURL).host, ...otherHosts].includes(new URL(url).host))
          problems.push(`foreign request: ${url}`);
      };
      context.on("request", (request) => checkHost(request.url()));
      context.on("page", (page) => page.on("websocket", (socket) => checkHost(socket.url())));
      context.on("weberror", (error) => problems.push(`exception: ${error.error().stack}`));
      context.on("dialog", (dialog) => {
        if (dialog.type() !== "beforeunload") problems.push(`dialog: ${dialog.message()}`);
        void dialog.accept();
      });
      context.on("console", (message) => {
        if (message.type() !== "error") return;
        const code = /^Failed to load resource: .* status of (\d+)/.exec(message.text())?.[1];
        const text = code ? `${code} ${new URL(message.location().url).pathname}` : message.text();
        if (!code || !expected.some((pattern) => pattern.test(text))) problems.push(`console: ${text}`);
      });
      await context.addInitScript(() =>
        addEventListener("securitypolicyviolation", (event) =>
          console.error("CSP violation", event.violatedDirective, event.blockedURI),
        ),
      );
      await use(expected);
      expect(problems).toEqual([]);
    },
    { auto: true },
  ],
});

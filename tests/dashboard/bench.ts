// `hack/bench dashboard`. Times are taken in the page, and end after the frame that shows the result.
import { readFile } from "node:fs/promises";
import { expect, test, type APIRequestContext, type Page } from "@playwright/test";
import { Daemon } from "./cluster";
import { card, sessionHeaders } from "./page";

const PODS = Number(process.env.PODS);
const ROUNDS = Number(process.env.ROUNDS);
const PODS_PER_NODE = 100;
const WRITERS = 16;
/** Chromium spends about two CPU-seconds on the address bar of each new window, even with a blank page. */
const WINDOW_STARTUP_MS = 3000;
/** The first keys match every pod, and the last ones narrow the list. */
const FILTER = "web-123";

const podName = (index: number) => `web-${index}`;

function pod(index: number) {
  const probe = { httpGet: { path: "/healthz", port: 8080 } };
  const container = {
    name: "web",
    image: "registry.example.com/shop/web:v1.24.3",
    args: ["--listen=:8080", "--log-level=info"],
    ports: [{ name: "http", containerPort: 8080 }],
    readinessProbe: probe,
    livenessProbe: probe,
    resources: { requests: { cpu: "10m", memory: "16Mi" } },
  };
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: podName(index), labels: { app: `app-${index % 100}`, tier: "frontend" } },
    spec: { nodeName: `hollow-${Math.floor(index / PODS_PER_NODE)}`, containers: [container] },
  };
}

async function createPods(api: APIRequestContext) {
  const namespace = "/api/v1/namespaces/default";
  await expect(() => api.get(`${namespace}/serviceaccounts/default`)).toPass();
  let next = 0;
  const write = async () => {
    while (next < PODS) await (await api.post(`${namespace}/pods`, { data: pod(next++) })).dispose();
  };
  await Promise.all(Array.from({ length: WRITERS }, write));
  const pending = async (): Promise<unknown> =>
    (await api.get(`${namespace}/pods?fieldSelector=status.phase!=Running&limit=1`)).json();
  await expect.poll(pending, { timeout: 900_000 }).toMatchObject({ items: [] });
}

/** Runs in the page. It records a measure when the first rows, all rows, and the result of each key are on screen. */
function instrument({ total, matches }: { total: number; matches: Record<string, number> }) {
  const rowCount = () => Number(document.querySelector("[role=table]")?.ariaRowCount ?? 1) - 1;
  function measure(name: string, start: number, isShown: () => unknown) {
    requestAnimationFrame(() => {
      if (isShown()) setTimeout(() => performance.measure(name, { start }));
      else measure(name, start, isShown);
    });
  }
  measure("first-rows", 0, () => document.querySelector("[role=cell]"));
  measure("all-rows", 0, () => rowCount() === total);
  addEventListener(
    "keydown",
    ({ target, key, timeStamp }) => {
      const text = (target as HTMLInputElement).value + key;
      measure(text, timeStamp, () => rowCount() === matches[text]);
    },
    true,
  );
}

function measured(page: Page, name: string): Promise<number> {
  return page.evaluate(
    (name) =>
      new Promise<number>((resolve) => {
        new PerformanceObserver((list) =>
          list.getEntriesByName(name).forEach(({ duration }) => resolve(duration)),
        ).observe({ type: "measure", buffered: true });
      }),
    name,
  );
}

function report(name: string, times: number[]) {
  const sorted = times.map(Math.round).sort((a, b) => a - b);
  console.log(
    JSON.stringify({
      name,
      pods: PODS,
      samples: times.length,
      median_ms: sorted[times.length >> 1],
      max_ms: sorted.at(-1),
    }),
  );
}

let daemon: Daemon;
test.afterAll(() => daemon.stop());

test("the table of all pods", async ({ browser, page: first, playwright }) => {
  daemon = new Daemon("coxswain", ["dashboard"]);
  const link = await daemon.nextUrl();
  const baseURL = new URL(link).origin;
  const [extraHTTPHeaders] = await Promise.all([sessionHeaders(first), first.goto(link)]);
  const storageState = await first.context().storageState();
  await first.goto("about:blank");
  await createPods(await playwright.request.newContext({ baseURL, extraHTTPHeaders, failOnStatusCode: true }));

  const names = Array.from({ length: PODS }, (_, index) => podName(index));
  const prefixes = [...FILTER].map((_, index) => FILTER.slice(0, index + 1));
  const matches = Object.fromEntries(
    prefixes.map((text) => [text, names.filter((name) => name.includes(text)).length]),
  );
  const [firstRows, allRows, keystrokes, reloads]: [number[], number[], number[], number[]] = [[], [], [], []];
  // Each window starts with an empty cache.
  const open = async (delay: number) => {
    const page = await browser.newPage({ baseURL, storageState });
    await page.addInitScript(instrument, { total: PODS, matches });
    await page.waitForTimeout(delay);
    await page.goto("/r/pods", { waitUntil: "commit" });
    return page;
  };
  const duringStartup: number[] = [];
  for (let round = 0; round < ROUNDS; round++) {
    const starting = await open(0);
    duringStartup.push(await measured(starting, "first-rows"));
    await starting.close();
    const page = await open(WINDOW_STARTUP_MS);
    firstRows.push(await measured(page, "first-rows"));
    allRows.push(await measured(page, "all-rows"));
    await page.getByRole("searchbox", { name: "Filter" }).focus();
    for (const text of prefixes) {
      await page.keyboard.press(text.slice(-1));
      keystrokes.push(await measured(page, text));
    }
    await page.goto("/r/pods", { waitUntil: "commit" });
    reloads.push(await measured(page, "first-rows"));
    await page.close();
  }
  report("first-rows", firstRows);
  report("first-rows-while-window-starts", duringStartup);
  report("first-rows-cached-assets", reloads);
  report("all-rows", allRows);
  report("filter-keystroke", keystrokes);

  // The overview lists whole pods, so it counts towards the peak.
  await first.goto(baseURL);
  await expect(card(first, "Problems")).toBeVisible();
  const status = await readFile(`/proc/${daemon.process.pid}/status`, "utf8");
  const mib = (name: string) => Number((parseInt(status.split(`${name}:`)[1] ?? "") / 1024).toFixed(1));
  const memory = { peak_rss_mib: mib("VmHWM"), anonymous_mib: mib("RssAnon"), file_mib: mib("RssFile") };
  console.log(JSON.stringify({ name: "daemon-memory", pods: PODS, ...memory }));
});

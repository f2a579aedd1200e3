import { tmpdir } from "node:os";
import { join } from "node:path";
import { defineConfig } from "@playwright/test";

/** These tests share their CPUs with a compiler, so every wait is long. Only failures take this time. */
const WAIT = Number(process.env.DASHBOARD_WAIT_SECONDS ?? 120) * 1000;

export default defineConfig({
  workers: 1,
  forbidOnly: Boolean(process.env.CI),
  maxFailures: 3,
  timeout: 600_000,
  expect: { timeout: WAIT },
  reporter: "list",
  outputDir: join(tmpdir(), `coxswain-dashboard-${process.getuid?.()}`),
  projects: [
    { name: "tests", testMatch: "*.spec.ts" },
    { name: "bench", testMatch: "bench.ts", timeout: 3_600_000 },
  ],
  use: {
    actionTimeout: WAIT,
    navigationTimeout: WAIT,
    viewport: { width: 1280, height: 900 },
    contextOptions: { reducedMotion: "reduce" },
    screenshot: "only-on-failure",
    launchOptions: { executablePath: process.env.CHROMIUM, args: ["--disable-gpu", "--disable-quic"] },
  },
});

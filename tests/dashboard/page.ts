// Finds and operates the page's controls by role and accessible name.
import { expect, type Locator, type Page } from "@playwright/test";

export const button = (scope: Page | Locator, name: string) => scope.getByRole("button", { name, exact: true });
export const card = (page: Page, name: string) => page.getByRole("region", { name, exact: true });
export const row = (scope: Page | Locator, text: string | RegExp) => scope.getByRole("row").filter({ hasText: text });
export const editor = (page: Page) => page.getByRole("textbox", { name: "YAML" });
export const openTab = (page: Page, name: string) => page.getByRole("tab", { name }).click();
export const navigate = (page: Page, name: string) =>
  page.getByRole("navigation", { name: "Main" }).getByRole("link", { name, exact: true }).click();

export async function confirm(page: Page, name: string) {
  await button(page.getByRole("dialog"), name).click();
  await expect(page.getByRole("dialog")).toBeHidden();
}

export async function act(page: Page, name: string) {
  await button(page, name).click();
  await confirm(page, name);
}

export async function replaceLine(page: Page, old: string, text: string) {
  await editor(page).getByText(old).click();
  await page.keyboard.press("End");
  await page.keyboard.press("Shift+Home");
  await page.keyboard.insertText(text);
}

/** Saves a picture of the page if $DASHBOARD_SCREENSHOTS names a directory. */
export async function screenshot(page: Page, name: string) {
  const directory = process.env.DASHBOARD_SCREENSHOTS;
  if (directory) await page.screenshot({ path: `${directory}/${name}.png` });
}

/** Repeats the overview's scan until it shows the text. */
export async function scanUntil(page: Page, text: string | RegExp) {
  await expect
    .poll(async () => {
      await button(page, "Scan again").click();
      await expect(button(page, "Scan again")).toBeEnabled();
      return card(page, "Problems").innerText();
    })
    .toMatch(text);
}

/** Returns a check that the document has not been loaded again. */
export async function forbidReload(page: Page) {
  const loadTime = () => page.evaluate(() => performance.timeOrigin);
  const first = await loadTime();
  return async () => expect(await loadTime(), "the page was not reloaded").toBe(first);
}

/** The header with which the page authenticates. */
export async function sessionHeaders(page: Page) {
  const request = await page.waitForRequest((request) => "authorization" in request.headers());
  return { authorization: request.headers().authorization ?? "" };
}

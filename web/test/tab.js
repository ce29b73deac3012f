// A tab of the browser, and what a user does in it. With SCREENSHOTS, a picture of each checked page goes into that directory.
import assert from "node:assert/strict";
import { join } from "node:path";
import axe from "axe-core";
import { TIMEOUT_MS } from "./cluster.js";

export const MARKUP = "<img src=x onerror=document.title='hacked'>";

export async function openTab(chromium) {
  const problems = [];
  const page = await chromium.newPage({ viewport: { width: 1366, height: 700 } });
  page.setDefaultTimeout(TIMEOUT_MS);
  page.on("pageerror", (error) => problems.push(error.message));
  page.on("console", (message) => /Content Security/.test(message.text()) && problems.push(message.text()));
  page.on("request", (request) => request.url().includes("//127.0.0.1:") || problems.push(request.url()));
  const see = (text) => page.getByText(text).first().waitFor();
  const press = (name, within = page) => within.getByRole("button", { name, exact: true }).first().click();
  const type = async (text) => {
    await page.locator(".cm-content").click();
    await page.keyboard.press("Control+A");
    await page.keyboard.insertText(text);
  };
  /** Gives an order with its dialog. */
  const order = async (label, confirm, fields = {}) => {
    await press(label);
    for (const [name, value] of Object.entries(fields)) await page.getByRole("dialog").getByLabel(name).first().fill(value);
    await press(confirm, page.getByRole("dialog"));
  };
  /** Checks that a page is accessible, and that nothing went wrong on the way to it. */
  const check = async (name) => {
    if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
    if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
    const { violations } = await page.evaluate(() => window.axe.run({ preload: false, resultTypes: ["violations"] }));
    assert.deepEqual(violations.map(({ id, nodes }) => `${name}: ${id}: ${nodes[0].html} ${nodes[0].failureSummary}`), []);
    assert.deepEqual(problems.splice(0), []);
  };
  return { page, see, press, type, order, check };
}

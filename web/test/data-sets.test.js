// The page of data sets and its route, on a real cluster.
import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { Cluster, browser, eventually } from "./cluster.js";
import { MARKUP, openTab } from "./tab.js";

describe("data sets", () => {
  let cluster, chromium, tab, load;
  const path = (name) => join(cluster.directory, name);
  const row = (name) => tab.page.getByRole("row").filter({ hasText: path(name) });
  const jobsOf = async (name) => {
    await row(name).waitFor();
    return (await row(name).getByRole("cell").allInnerTexts()).slice(2).map((text) => text.trim());
  };

  before(async () => {
    [cluster, chromium] = await Promise.all([Cluster.start(), browser()]);
    tab = await openTab(chromium);
    mkdirSync(path("orders"));
    for (const name of [`${MARKUP}.json`, "customers.json"]) writeFileSync(path(name), '{"id": 1}\n');
    const rows = "format: json, schema: [id BIGINT]";
    load = await cluster.run(`name: load
operators:
  - {uid: in, kind: file_source, path: "${path(MARKUP)}.json", ${rows}}
  - {uid: out, kind: file_sink, input: in, path: "${path("orders")}/", format: json}`);
    await cluster.until(load, ({ summary }) => summary.state === "FINISHED");
    writeFileSync(path("job.yaml"), `name: fraud-check
config: {execution.checkpointing.interval: 500 ms}
dead_letters: {kind: file_sink, path: "${path("bad")}/", format: json}
operators:
  - {uid: in, kind: file_source, path: "${path("orders")}/*", watch: 1 s, ${rows}}
  - {uid: known, kind: lookup, input: in, left_key: [id], right_key: [id], table: {kind: file, path: "${path("customers.json")}", ${rows}}}
  - {uid: out, kind: file_sink, input: known, path: "${path("alerts")}/", format: json}`);
    cluster.weir("apply", "-f", path("job.yaml"));
  });
  after(async () => {
    await chromium.close();
    cluster.stop();
  });

  it("shows who writes and reads, searches, and leads to the jobs and back", async () => {
    const { page, see, check } = tab;
    await page.goto(`${cluster.ui}/#/data-sets`);
    assert.deepEqual(await jobsOf("orders"), ["load Finished", "fraud-check"]);
    assert.deepEqual(await jobsOf("bad"), ["fraud-check dead letters", "–"]);
    assert.deepEqual(await jobsOf("customers"), ["–", "fraud-check lookup"]);
    assert.deepEqual(await jobsOf(MARKUP), ["–", "load Finished"]);
    await check("data-sets");
    await page.getByLabel("Search data sets").fill("ORDERS load");
    await eventually("one is left", async () => (await page.getByRole("row").count()) === 2);
    await page.locator('a[href="#/jobs/fraud-check/data-sets"]').click();
    await see("This job");
    assert.deepEqual([await jobsOf("orders"), await row(MARKUP).count()], [["load Finished", "This job"], 0]);
    await check("data-sets-of-job");
    cluster.weir("suspend", "fraud-check");
    await page.getByRole("link", { name: path("alerts") }).click();
    await eventually("it is suspended", async () => (await jobsOf("alerts"))[0] === "fraud-check Suspended");
    assert.equal(await page.getByRole("row").count(), 2);
  });

  it("shows a token only its own jobs, and a viewer none", async () => {
    cluster.token = cluster.weir("token", "create", "root", "--role", "admin");
    const team = cluster.weir("token", "create", "team", "--role", "operator", "--jobs", "fraud-*");
    const viewer = cluster.weir("token", "create", "wall", "--role", "viewer");
    for (const [token, job] of [[viewer, ""], [team, "load"], [team, load]]) {
      assert.equal((await cluster.http("GET", `/api/data-sets?job=${job}`, { token })).status, 403);
    }
    await tab.page.goto("about:blank");
    await tab.page.goto(`${cluster.ui}/#/data-sets`);
    await tab.page.getByLabel("Token", { exact: true }).fill(team);
    await tab.page.keyboard.press("Enter");
    await tab.see("Your token shows only jobs named fraud-*");
    assert.deepEqual([(await jobsOf("orders"))[0], await row(MARKUP).count()], ["–", 0]);
    await tab.press("Dark theme");
    await tab.check("data-sets-of-team");
  });
});

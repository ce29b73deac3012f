// What the console does when a click is repeated, an answer is lost, a list is long or a process dies.
import assert from "node:assert/strict";
import { join } from "node:path";
import { after, afterEach, before, describe, it } from "node:test";
import { Cluster, SMALL_JOB, browser, eventually } from "./cluster.js";
import { openTab } from "./tab.js";

const insert = (name) => `SET 'pipeline.name' = '${name}';
CREATE TABLE numbers (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1');
CREATE TABLE nowhere (n INT) WITH ('connector' = 'blackhole');
INSERT INTO nowhere SELECT n FROM numbers;`;

describe("mishaps", () => {
  let cluster, chromium, page, see, press, type, check;

  const open = (path) => page.goto(`${cluster.ui}/#${path}`);
  const leave = () => open("/catalog").then(() => see("The cluster keeps no tables"));
  const shownText = async () => (await page.locator(".cm-line").allTextContents()).join("\n");
  const shows = (text) => eventually(`the editor has ${text}`, async () => (await shownText()) === text);
  const summaries = async () => (await cluster.json("GET", "/api/jobs")).jobs.map(({ summary }) => summary);
  const runCount = async (wanted) => (await summaries()).filter(({ name }) => name === wanted).length;
  const named = (name) => cluster.json("GET", `/api/named-jobs/${name}`);
  /** Applies a document, and waits until its revision runs. */
  const apply = async (language, text) => {
    const { job, revision, outcome } = await cluster.json("POST", "/api/named-jobs", { language, text, probation_ms: 0 });
    assert.equal(outcome, "APPLIED");
    return eventually("it runs", () => named(job.name).then((now) => now.revision === revision && ["RUNNING", "FINISHED"].includes(now.phase) && now));
  };
  const purge = async (name) => {
    await cluster.json("DELETE", `/api/named-jobs/${name}?purge=true`);
    await eventually("it is gone", async () => (await cluster.http("GET", `/api/named-jobs/${name}`)).status === 404);
  };

  before(async () => {
    [cluster, chromium] = await Promise.all([Cluster.start(), browser()]);
    ({ page, see, press, type, check } = await openTab(chromium));
  });
  // Each test needs free slots.
  afterEach(async () => {
    const jobs = await summaries().catch(() => []);
    for (const { job_id, ended_at_unix_ms } of jobs) if (!ended_at_unix_ms) await cluster.http("POST", `/api/jobs/${job_id}/cancel`);
  });
  after(async () => {
    await chromium.close();
    cluster.stop();
  });

  it("starts one job for a script that is run twice, and a second only if told to", async () => {
    await open("/sql");
    await type(insert("once"));
    await page.getByRole("button", { name: "Run", exact: true }).dblclick();
    await see(/A job was started|has already started/);
    await press("Run");
    await see("no other job was started");
    assert.equal(await runCount("once"), 1);
    await check("repeated");
    await press("Run it a second time");
    await see("A job was started");
    assert.equal(await runCount("once"), 2);
  });

  it("starts no second job after a lost answer and a reload, and warns before it is applied too", async () => {
    await type(insert("lost"));
    await page.route("**/api/sql/run", (route) => route.fetch().then(() => route.abort()), { times: 1 });
    await press("Run");
    await see("A job may have started");
    await page.reload();
    await shows(insert("lost"));
    await press("Run");
    await see("A job was started");
    assert.equal(await runCount("lost"), 1);
    await type(insert("beside"));
    await press("Apply");
    await page.getByRole("dialog").getByRole("link", { name: "lost" }).waitFor();
    await see("This becomes a new named job");
    assert.ok(await page.getByRole("dialog").locator("form").evaluate((form) => !form.checkValidity()));
    await check("still-running");
    await press("Back");
  });

  it("keeps a script that another one has replaced, and all entries of Submit", async () => {
    await type("SELECT 'typed'");
    for (const name of ["Trucks on a map", "Windows in event time"]) await page.getByLabel("Examples").selectOption(name);
    await leave();
    await open("/sql");
    await page.getByLabel("Earlier texts").selectOption({ label: "SELECT 'typed'" });
    await shows("SELECT 'typed'");

    const entries = { Parameters: "name=kept", "Start from a savepoint": join(cluster.directory, "savepoint") };
    await open("/submit");
    for (const [label, text] of Object.entries(entries)) await page.getByLabel(label).fill(text);
    await leave();
    await open("/submit");
    for (const [label, text] of Object.entries(entries)) assert.equal(await page.getByLabel(label).inputValue(), text);
    await page.getByLabel("Start from a savepoint").fill("");
    await type(SMALL_JOB);
    await press("Submit");
    await page.getByRole("heading", { name: "kept" }).waitFor();
    await open("/submit");
    await press("Submit");
    await see("no other job was started");
    assert.equal(await runCount("kept"), 1);
  });

  it("keeps an edit while another revision is applied, but not for another job of the name", async () => {
    const revision = (comment, interval) => `-- ${comment}\nSET 'execution.checkpointing.interval' = '${interval} ms';\n${insert("edited")}`;
    await apply("sql", revision("first", 200));
    await open("/jobs/edited/edit");
    await shows(revision("first", 200));
    await type(revision("mine", 300));
    await page.getByLabel("Parameters").fill("parallelism.default=2");
    await leave();
    await apply("sql", revision("theirs", 400));
    await open("/jobs/edited/edit");
    await shows(revision("mine", 300));
    assert.equal(await page.getByLabel("Parameters").inputValue(), "parallelism.default=2");
    await see(/Revision 2 was applied by .* while you were editing/);
    await check("kept-edit");
    await leave();
    await purge("edited");
    await apply("sql", revision("another", 200));
    await open("/jobs/edited/edit");
    await shows(revision("another", 200));
  });
});

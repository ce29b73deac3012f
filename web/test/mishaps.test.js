// What the console does when a click is repeated, an answer is lost, a list is long or a process dies.
import assert from "node:assert/strict";
import { mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, afterEach, before, describe, it } from "node:test";
import { Cluster, SMALL_JOB, browser, eventually } from "./cluster.js";
import { openTab } from "./tab.js";

const insert = (name) => `SET 'pipeline.name' = '${name}';
CREATE TABLE numbers (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1');
CREATE TABLE nowhere (n INT) WITH ('connector' = 'blackhole');
INSERT INTO nowhere SELECT n FROM numbers;`;

const sequence = (end, more = "") =>
  `CREATE TABLE ids (id INT) WITH ('connector' = 'datagen', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '${end}' ${more});`;

it("finds the pauses that a new leader has measured from its own start", async () => {
  const { understatedPauses } = await import("../src/job/facts.ts");
  const kinds = ["running", "not-adopted", "scheduled", "running", "output-resumed", "restarting", "running", "output-resumed"];
  assert.deepEqual(understatedPauses(kinds.map((kind, number) => ({ kind, number }))).map(({ number }) => number), [3, 4]);
});

it("warns of a status that names trouble, unless the status negates it", async () => {
  const { isUrgent } = await import("../src/map/urgency.ts");
  const statuses = ["late", "RUNNING_LATE", "paymentFailed", "not late", "no_alarm", "notDelayed", "unblocked", "latest", "related"];
  assert.deepEqual(statuses.filter(isUrgent), ["late", "RUNNING_LATE", "paymentFailed"]);
});

describe("mishaps", () => {
  let cluster, chromium, page, see, press, type, order, check;

  const open = (path) => page.goto(`${cluster.ui}/#${path}`);
  const leave = () => open("/catalog").then(() => see("The cluster keeps no tables"));
  const shownText = async () => (await page.locator(".cm-line").allTextContents()).join("\n");
  const shows = (text) => eventually(`the editor has ${text}`, async () => (await shownText()) === text);
  const region = (name) => page.getByRole("region", { name, exact: true });
  const column = (name, at) => region(name).locator(`td:nth-child(${at})`).allTextContents();
  const download = async (label) => {
    const [file] = await Promise.all([page.waitForEvent("download"), press(label)]);
    return readFileSync(await file.path(), "utf8").trimEnd().split(/\r?\n/);
  };
  const query = async (text) => {
    await open("/sql");
    await type(text);
    await press("Run");
  };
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
    ({ page, see, press, type, order, check } = await openTab(chromium));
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
    await query(`${sequence(3)} SELECT id FROM ids`);
    await page.getByText("Complete", { exact: true }).waitFor();
    await type(insert("once"));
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

  it("starts no second job after a lost answer although the tab's storage is full", async () => {
    await type(insert("full"));
    await page.evaluate(() => {
      window.Storage.prototype.setItem = () => {
        throw new Error("the quota is spent");
      };
    });
    await page.route("**/api/sql/run", (route) => route.fetch().then(() => route.abort()), { times: 1 });
    await press("Run");
    await see("A job may have started");
    await press("Run");
    await see("A job was started");
    await page.reload();
    assert.equal(await runCount("full"), 1);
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

  it("shows the first rows of a sorted result, pages through it and downloads it whole", async () => {
    await query(`${sequence(12_000)} SELECT id FROM ids ORDER BY id DESC`);
    await page.getByText("Complete", { exact: true }).waitFor();
    await see("1 to 200 of 12,000");
    assert.equal((await column("Result", 1))[0], "12000");
    await press("Next");
    await see("201 to 400 of 12,000");
    assert.equal((await column("Result", 1))[0], "11800");
    await check("paged-result");
    const lines = await download("Download CSV");
    assert.deepEqual([lines.length, lines[1], lines.at(-1)], [12_001, '"12000"', '"1"']);
  });

  it("says that a result is cut, and what a sorted result waits for", async () => {
    await query(`${sequence(100_001, ", 'rows-per-second' = '1000000'")} SELECT id FROM ids`);
    await see("stopped after its first 100,000 rows");
    await page.getByText("Incomplete", { exact: true }).waitFor();
    await page.getByRole("button", { name: "Download the first 100,000" }).waitFor();
    await query(`${sequence(100_000, ", 'rows-per-second' = '5'")} SELECT id FROM ids ORDER BY id DESC`);
    await see(/comes when all input is read. Read so far: [1-9]/);
  });

  it("says that a ranking is not in order, sorts it, and outlives a cut of the network", async () => {
    await query(`CREATE TABLE dice (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '50', 'fields.n.min' = '8', 'fields.n.max' = '11');
      SELECT n, COUNT(*) AS total FROM dice GROUP BY n ORDER BY n DESC LIMIT 4`);
    await see("do not arrive in the order");
    await page.getByLabel("Sort by").selectOption("n, descending");
    await eventually("they are sorted", async () => (await column("Result", 1)).join() === "11,10,9,8");
    await page.route("**/result/**", (route) => route.abort());
    await see("No rows arrive");
    await check("ranking");
    const before = (await column("Result", 2)).join();
    await page.unroute("**/result/**");
    await eventually("the counts rise", async () => (await column("Result", 2)).join() !== before);
    await press("Stop");
  });

  it("says how much of a live table it downloads, and that counts are unknown without a worker", async () => {
    const id = await cluster.run(`${SMALL_JOB.replace("trucks: 20", "trucks: 250")}  - {uid: listed, kind: live, input: reports, key: [truck_id]}`);
    await open(`/jobs/${id}/live/listed`);
    await see("200 of 250");
    assert.equal((await download("Download these 200 rows")).length, 201);
    cluster.workers.pop().kill("SIGKILL");
    await open(`/jobs/${id}`);
    await page.locator(".figures div", { hasText: "Late · bad records" }).getByText("unknown").waitFor();
    await check("unknown");
    await open(`/jobs/${id}/dead-letters`);
    await see("Unknown while the job's tasks do not run");
    await cluster.addWorker();
    await see("No bad records");
    await open(`/jobs/${id}/map`);
    await see("A restart empties the map");
  });

  it("has one history of letters, late rows and events for a named job, and each run has its own", async () => {
    const input = join(cluster.directory, "history");
    mkdirSync(input);
    const add = (name, lines) => {
      writeFileSync(`${input}.part`, `${lines.join("\n")}\n`);
      renameSync(`${input}.part`, join(input, name));
    };
    const row = (hour) => `{"at": "2024-01-01T0${hour}:00:00Z"}`;
    add("1.json", [row(5), ...Array.from({ length: 300 }, (_, at) => `wrong ${at}`)]);
    const { job_id: first } = await apply("yaml", `name: history
config: {execution.checkpointing.interval: 300 ms}
dead_letters: {budget: {share: 100%}}
operators:
  - {uid: in, kind: file_source, path: "${input}", format: json, watch: 200 ms, schema: [at TIMESTAMP]}
  - {uid: timed, kind: watermark, input: in, column: at, max_out_of_orderness: 0 s}
  - {uid: minutes, kind: window, input: timed, window: {type: tumble, size: 1 min}, aggregates: [count(*) AS n]}
  - {uid: out, kind: blackhole, input: minutes}`);
    const hasLetters = (id, wanted) => eventually(`${wanted} letters`, async () => (await cluster.json("GET", `/api/jobs/${id}/dead-letters`)).count === wanted);
    await hasLetters(first, 300);
    await cluster.json("POST", "/api/named-jobs/history/suspend");
    await eventually("it is suspended", async () => (await named("history")).phase === "SUSPENDED");
    await cluster.json("POST", "/api/named-jobs/history/resume");
    const { job_id: second } = await eventually("it runs again", () => named("history").then((job) => job.job_id !== first && job.phase === "RUNNING" && job));
    add("2.json", [row(1)]);
    await hasLetters(second, 1);

    await open("/jobs/history/dead-letters");
    await see("1 to 200 of 301");
    await press("Next");
    await see("201 to 301 of 301");
    const letters = (await download("Download all")).map((line) => JSON.parse(line));
    assert.deepEqual([letters.length, new Set(letters.map(({ original }) => original)).size, letters[0].code], [301, 301, "late-row"]);
    await page.getByLabel("Code", { exact: true }).selectOption("late-row");
    await eventually("only the late row", async () => (await column("Dead letters", 2)).join() === second.slice(0, 8));
    await check("letters");
    await page.getByLabel("Code", { exact: true }).selectOption("");
    await page.getByLabel("Search letters").fill("WRONG 299");
    await eventually("only that record", async () => (await column("Dead letters", 2)).join() === first.slice(0, 8));
    await open(`/jobs/${first}/dead-letters`);
    await see("1 to 200 of 300");

    await open("/jobs/history/timeline");
    await page.getByRole("link", { name: first.slice(0, 8) }).first().waitFor();
    await check("history");
    await page.getByLabel("Search events").fill("scheduled");
    await eventually("one event of each run", async () => (await page.locator(".timeline li").count()) === 2);
    assert.deepEqual((await download("Download CSV")).slice(1).map((line) => line.split(",")[1]), [`"${second}"`, `"${first}"`]);
  });

  it("shows a run only its own letters from a directory that other runs have written to", async () => {
    const ids = [];
    for (const record of ["earlier", "later"]) {
      const path = join(cluster.directory, `${record}.json`);
      writeFileSync(path, `{"n": 1}\n${record}\n`);
      ids.push(await cluster.run(`name: shared
dead_letters: {kind: file_sink, path: "${cluster.directory}/shared-letters/", format: json}
operators:
  - {uid: in, kind: file_source, path: "${path}", schema: [n INT]}
  - {uid: out, kind: blackhole, input: in}`));
      await cluster.until(ids.at(-1), ({ summary }) => summary.state === "FINISHED");
    }
    await open(`/jobs/${ids[1]}/dead-letters`);
    await region("Dead letters").waitFor();
    assert.deepEqual(await region("Dead letters").locator("details code").allTextContents(), ["later"]);
  });

  it("shows restarts and the lost worker, and a job without any worker in red", async () => {
    await cluster.run(SMALL_JOB, { name: "stranded" });
    const worker = cluster.workers.pop();
    worker.kill("SIGKILL");
    await open("/jobs");
    const row = region("Active jobs").getByRole("row", { name: /stranded/ });
    await row.getByText("1 restart", { exact: true }).waitFor();
    await row.locator(".badge.bad").waitFor();
    await check("stranded");
    await open("/cluster");
    const lost = await region("Lost workers").getByRole("row", { name: /stranded/ }).locator("code").textContent();
    assert.ok(lost && worker.line.includes(lost));
    await check("lost-worker");
    await cluster.addWorker();
  });

  it("runs a finished job again, and offers the option for a header", async () => {
    const { job_id } = await apply("sql", insert("brief").replace("'rows-per-second' = '1'", "'number-of-rows' = '3'"));
    await open("/jobs/brief");
    await press("Run again");
    await page.getByRole("dialog").getByLabel("Apply it, although").check();
    await check("run-again");
    await press("Run again", page.getByRole("dialog"));
    await eventually("another run has finished", () => named("brief").then((job) => job.job_id !== job_id && job.phase === "FINISHED"));
    await open("/sql");
    await type("CREATE TABLE t (a INT) WITH ('connector' = 'filesystem', '");
    await page.getByRole("list", { name: "Problems" }).getByRole("listitem").first().waitFor();
    await page.keyboard.type("head");
    await page.getByRole("option", { name: "weir.header" }).waitFor();
  });

  it("searches a map without scrolling, and keeps the selected truck in view on a phone and over a reload", async () => {
    const id = await cluster.run(SMALL_JOB.replace("speedup: 20", "speedup: 5"));
    await open(`/jobs/${id}/map`);
    const search = await page.getByLabel("Search by key").boundingBox();
    assert.ok(search.y + search.height < page.viewportSize().height);
    await page.getByLabel("Search by key").fill("7");
    const match = page.getByRole("group", { name: "First matches" }).getByRole("button").first();
    const truck = await match.textContent();
    await match.click();
    await region("Selected row").getByText(truck, { exact: true }).waitFor();
    await check("map-search");
    await eventually("the address has the view", () => page.url().includes("at="));
    const wide = page.viewportSize();
    await page.setViewportSize({ width: 390, height: 800 });
    await page.reload();
    await region("Selected row").getByText(truck, { exact: true }).waitFor();
    await page.locator(".ring:visible").waitFor();
    const [map, details] = await Promise.all([page.locator(".map"), region("Selected row")].map((part) => part.boundingBox()));
    assert.ok(details.y > map.y + map.height / 2, "the details leave the middle free");
    await check("phone");
    await page.setViewportSize(wide);
  });

  // The last test, because it closes the cluster.
  it("tells the holder of a confined token, and logs out while the gateway does not answer", async () => {
    cluster.token = cluster.weir("token", "create", "root", "--role", "admin");
    await open("/jobs");
    await page.getByLabel("Token", { exact: true }).fill(cluster.token);
    await press("Log in");
    await open("/access");
    await order("New token", "Make token", { Name: "team", "A pattern of names": " fraud-* " });
    const confined = await page.locator(".secret").textContent();
    await press("Close");
    await Promise.all([page.waitForEvent("load"), press("Log out")]);
    await page.getByLabel("Token", { exact: true }).fill(confined);
    await press("Log in");
    await open("/jobs");
    assert.equal(await page.locator(".notice", { hasText: "Your token shows only jobs" }).locator("code").textContent(), "fraud-*");

    await page.route("**/api/logout", (route) => route.abort());
    await press("Log out");
    await see("You are logged out");
    await page.reload();
    await see("You are logged out");
    await check("logged-out");
    await Promise.all([page.waitForEvent("load"), page.unroute("**/api/logout")]);
    await page.getByLabel("Token", { exact: true }).waitFor();
    assert.deepEqual(await page.context().cookies(), []);
  });
});

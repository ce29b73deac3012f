// What the person on call does, in a real browser and below a proxy's path prefix. Later tests use the jobs of earlier ones.
import assert from "node:assert/strict";
import { mkdirSync, readFileSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { transformSync } from "esbuild";
import { Cluster, browser, eventually, firstsJob } from "./cluster.js";
import { startProxy } from "./proxy.js";
import { MARKUP, openTab } from "./tab.js";

const orders = ({ where = "n >= 0", key = "n" } = {}) => `-- ${MARKUP}
SET 'pipeline.name' = 'orders';
SET 'parallelism.default' = '2';
SET 'execution.checkpointing.interval' = '500 ms';
CREATE TABLE orders (n INT, amount INT, t TIMESTAMP(3), WATERMARK FOR t AS t)
WITH ('connector' = 'datagen', 'rows-per-second' = '20', 'fields.n.min' = '0', 'fields.n.max' = '3');
CREATE TABLE totals (n STRING, total BIGINT) WITH ('connector' = 'print');
INSERT INTO totals SELECT CAST(${key} AS STRING), MAX(amount) AS total
FROM TUMBLE(TABLE orders, DESCRIPTOR(t), INTERVAL '1' SECOND)
WHERE ${where}
GROUP BY window_start, window_end, ${key};
`;

it("names the console's controls in the place of commands", async () => {
  const { code } = transformSync(readFileSync(new URL("../src/controls.ts", import.meta.url), "utf8"), { loader: "ts" });
  const { withControls } = await import(`data:text/javascript,${encodeURIComponent(code)}`);
  for (const [said, shown] of [
    ["start it empty with --discard o-window [state-incompatible]", "start it empty with “Discard its state” [state-incompatible]"],
    ["keep its name, or pass --discard sums", "keep its name, or tick “Discard its state”"],
    ["pass --discard for each step that they had", "tick “Discard its state” for each step that they had"],
    ["--discard has no effect", "“Discard its state” has no effect"],
    ["`weir rollback --discard out` gives that up", "“Discard its state” gives that up"],
    ["`weir history orders` shows them", "“Revisions” shows them"],
    ["apply it with --fresh, or not", "apply it with --fresh on the command line, or not"],
    ["; pass --rebuild, or undo the change", "; choose “Rebuild the state”, or undo the change"],
    ["With --since earliest, they are computed", "With “Accept a shorter history”, they are computed"],
    ["leave such rows with --keep-rows out", "leave such rows with “Keep other rows in” out"],
    ["accept that with --allow-duplicates, or", "accept that with “Accept duplicates”, or"],
    ["the way back is `weir rollback --rewind`", "the way back is “Rewind”"],
    ["--rewind-watermark resets it", "--rewind-watermark on the command line resets it"],
    ["raise --memory", "raise --memory"],
  ]) assert.equal(withControls(said), shown);
});

describe("console", () => {
  let cluster, chromium, proxy, page, see, press, type, order, check;

  const open = (path) => page.goto(`${proxy.ui}/#${path}`);
  const follow = (name) => page.getByRole("link", { name, exact: true }).first().click();
  const dialog = () => page.getByRole("dialog");
  const region = (name) => page.getByRole("region", { name, exact: true });
  const named = (name) => cluster.json("GET", `/api/named-jobs/${name}`);
  const runs = (name, revision) => eventually(`revision ${revision} of ${name} runs`, async () => {
    const { json } = await cluster.http("GET", `/api/named-jobs/${name}`);
    return json.revision === revision && ["PROBATION", "RUNNING"].includes(json.phase);
  });
  const needsTick = () => dialog().locator("form").evaluate((form) => !form.checkValidity());
  /** A job that copies a directory, and fails at a bad record. */
  const copier = (name) => {
    const [input, output, part] = ["in", "out", "part"].map((end) => join(cluster.directory, `${name}-${end}`));
    for (const directory of [input, output]) mkdirSync(directory);
    const add = (value) => {
      writeFileSync(part, `{"n": ${value}}\n`);
      renameSync(part, join(input, `${value}.json`));
    };
    const copied = () => readdirSync(output).filter((file) => !/^[._]/.test(file)).flatMap((file) => readFileSync(join(output, file), "utf8").match(/\d+/g) ?? []).sort();
    const text = `name: ${name}
parameters: {share: "100%"}
config: {execution.checkpointing.interval: 500 ms, restart-strategy.type: none}
dead_letters: {budget: {share: "\${share}", min_bad_records: 1, then: fail}}
operators:
  - {uid: in, kind: file_source, path: "${input}", format: json, watch: 200 ms, schema: [n INT]}
  - {uid: out, kind: file_sink, input: in, path: "${output}/", format: json}
`;
    add(1);
    return { text, add, copied };
  };

  before(async () => {
    [cluster, chromium] = await Promise.all([Cluster.start(), browser()]);
    proxy = await startProxy(cluster.ui);
    ({ page, see, press, type, order, check } = await openTab(chromium));
  });
  after(async () => {
    await chromium.close();
    cluster.stop();
  });

  it("declares a job, and shows its charts, rows, log and state", async () => {
    await open("/sql");
    await type(orders());
    await order("Apply", "Apply");
    await runs("orders", 1);
    await follow("Overview");
    for (const name of ["Watermark", "Late records"]) await page.getByRole("heading", { name, exact: true }).waitFor();
    await page.getByRole("definition").filter({ hasText: /s ago/ }).waitFor();
    await page.getByRole("definition").filter({ hasText: /CPU-s per million/ }).waitFor();
    await see(/Scaling advice: .*parallelism.* 2\./);
    await check("named-overview");
    await follow("Sample the rows on this edge");
    await page.getByRole("cell", { name: "+I" }).first().waitFor();
    await page.getByLabel("Place").selectOption({ index: 0 });
    await page.getByRole("columnheader", { name: "amount", exact: true }).waitFor();
    await check("rows");
    await follow("Logs");
    await page.getByRole("list", { name: "Log" }).getByText("Output", { exact: true }).first().waitFor();
    await page.getByLabel("Level").selectOption("INFO");
    await page.getByText("Output", { exact: true }).first().waitFor({ state: "hidden" });
    await check("logs");
    await follow("State");
    await region("State by operator").getByText("datagen").waitFor();
    await region("Tasks").getByText("Answered").first().waitFor();
    await check("state");
    await follow("Definition");
    assert.equal(await page.locator("pre").textContent(), orders());
  });

  it("gives the verdict on an edit, applies it, and rolls it back", async () => {
    await open("/jobs/orders/edit");
    await type(orders({ key: "amount" }));
    await press("Review and apply");
    await dialog().getByLabel("Only from now on").check();
    await see("Does not fit");
    await see("start it empty with “Discard its state”");
    assert.doesNotMatch(await dialog().getByRole("status").first().textContent(), /--[a-z]/);
    assert.ok(await dialog().getByRole("button", { name: "Apply" }).isDisabled());
    await check("refused");
    for (const box of await dialog().getByLabel("Discard its state").all()) await box.check();
    assert.ok(await dialog().getByLabel("Discard the state that does not fit").isChecked());
    await see("This becomes revision 2");
    await press("Back");
    await type(orders().replace("amount INT", "amount BIGINT"));
    await press("Review and apply");
    await see("One-way change");
    assert.ok(await needsTick());
    await check("one-way");
    await press("Back");
    assert.equal((await named("orders")).revisions.length, 1);

    await type(orders({ where: "n >= 1" }));
    await cluster.json("POST", "/api/named-jobs", { language: "sql", text: orders({ where: "n >= 2" }), from_now_on: true });
    await runs("orders", 2);
    await press("Review and apply");
    await dialog().getByRole("alert").waitFor();
    await press("Back");
    await check("edit");
    await press("Let my text replace it");
    await press("Review and apply");
    await dialog().getByLabel("Only from now on").check();
    await press("Apply", dialog());
    await runs("orders", 3);
    await see("Changes in revision 3");
    assert.deepEqual([await page.locator("del").textContent(), await page.locator("ins").textContent()], ["-WHERE n >= 2", "+WHERE n >= 1"]);
    await press("Roll back", page.getByRole("row", { name: /^Revision 1/ }));
    await dialog().getByLabel("Only from now on").check();
    await press("Roll back", dialog());
    await runs("orders", 4);
    await see("Rollback to revision 1");
    await check("revisions");
    assert.equal(await page.locator("img").count(), 0);
  });

  it("lists a suspended job once, and resumes it", async () => {
    await open("/jobs/orders");
    await order("Suspend", "Suspend job");
    await see("Is suspended, and keeps its state");
    await check("suspended");
    await open("/jobs");
    await region("Active jobs").getByText("Suspended", { exact: true }).waitFor();
    assert.equal(await page.getByRole("link", { name: "orders" }).count(), 1);
    await follow("orders");
    await order("Resume", "Resume");
    await runs("orders", 4);
  });

  it("starts a cancelled job again from its state, and without state only if told to", async () => {
    const { text, add, copied } = copier("copy");
    const id = await cluster.run(text);
    await eventually("the first row", () => copied().length);
    await open(`/jobs/${id}`);
    await order("Cancel", "Cancel job");
    await follow("Start again");
    const kept = await page.getByLabel("Start from").inputValue();
    await check("start-again");
    await page.getByLabel("Start from").fill("");
    await page.getByLabel(/^Name/).fill("orders");
    await press("Review and start");
    await see("A named job 'orders' exists");
    assert.ok(await needsTick());
    await press("Back");
    await page.getByLabel("Start from").fill(kept);
    await page.getByLabel(/^Name/).fill("copy");
    await order("Review and start", "Start job");
    await runs("copy", 1);
    add(2);
    await eventually("the second row", () => copied().includes("2"));
    assert.deepEqual(copied(), ["1", "2"]);
    await order("Delete", "Delete job");
    await region("Ended jobs").getByText("Is deleted, and keeps its state").waitFor();
  });

  it("links a job that keeps restarting to the page of its error", async () => {
    const blocked = join(cluster.directory, "no-directory");
    writeFileSync(blocked, "");
    const text = copier("restless").text
      .replace("type: none", "type: fixed-delay, restart-strategy.fixed-delay.attempts: 1000")
      .replace(join(cluster.directory, "restless-out"), join(blocked, "out"));
    const { results } = await cluster.json("POST", "/api/jobs", { text });
    const id = results[0].job_id;
    await cluster.until(id, ({ restart_count }) => restart_count > 0);
    await open(`/jobs/${id}`);
    await page.locator(".diagnosis").getByRole("link", { name: "sink-io", exact: true }).waitFor();
    rmSync(blocked);
    cluster.weir("cancel", id);
  });

  it("shows a failed job with its alarm, which another parameter mends", async () => {
    const { text, add, copied } = copier("strict");
    await cluster.json("POST", "/api/named-jobs", { language: "yaml", text, parameters: { share: "0%" } });
    await eventually("the first row", () => copied().length);
    add("wrong");
    await open("/jobs");
    await region("Active jobs").getByText("Has failed, and keeps its state").waitFor();
    await check("named-jobs");
    await follow("strict");
    await page.locator(".diagnosis.bad").getByRole("alert").waitFor();
    const explained = await page.getByRole("link", { name: "bad-record-json", exact: true }).getAttribute("href");
    assert.match((await cluster.http("GET", `/${explained}`)).text, /# bad-record-json[^]*make docs/);
    assert.equal(await region("Graph of the job").locator("text.failed").textContent(), "in");
    await check("named-failed");
    const { job_id } = await named("strict");
    await order("Start again", "Start again");
    await eventually("another run fails", () => named("strict").then((job) => job.job_id !== job_id && job.phase === "FAILED"));
    await follow("Edit");
    await page.getByLabel("Parameters").fill("share=100%");
    add(2);
    await order("Review and apply", "Apply");
    await page.locator("ins").getByText("share=100%").waitFor();
    await eventually("the second row", () => copied().includes("2"));
    assert.deepEqual(copied(), ["1", "2"]);
  });

  it("says that a revision was rolled back, and leads to its failed run", async () => {
    const { text, add } = copier("trial");
    for (const [at, share] of ["100%", "0%"].entries()) {
      await cluster.json("POST", "/api/named-jobs", { language: "yaml", text, parameters: { share } });
      await runs("trial", at + 1);
    }
    await open("/jobs/trial/revisions");
    add("wrong");
    await runs("trial", 1);
    await page.getByRole("row", { name: /^Revision 1 current/ }).waitFor();
    await check("rolled-back");
    await follow("Open the run of revision 2");
    await page.locator(".diagnosis.bad").getByText("This is a run of revision 2").waitFor();
    await open("/jobs/trial/edit/2");
    await press("Review and apply");
    await dialog().getByLabel("Try it again").check();
    await see("This becomes revision 3");
    await press("Back");
  });

  it("offers a rebuild for a refused edit, cancels one, rereads a table and rewinds", async () => {
    const { text, add, written } = firstsJob(cluster.directory);
    const writes = (rows) => eventually(`the rows are ${rows}`, () => written() === rows);
    const chooseRebuild = async (revision) => {
      await open("/jobs/firsts/edit/1");
      await page.getByLabel("Parameters").fill("key=shop");
      await press("Review and apply");
      await dialog().getByLabel("Only from now on").check();
      const ways = dialog().getByRole("group", { name: "Ways on" });
      await ways.waitFor();
      assert.deepEqual(await ways.locator("strong").allTextContents(), ["Rebuild the state", "Discard the state that does not fit", "Start without state"]);
      assert.doesNotMatch(await dialog().textContent(), /--[a-z]/);
      await check("ways");
      await ways.getByLabel("Rebuild the state").check();
      await see(`This becomes revision ${revision}`);
      await dialog().getByLabel("Apply it, although").check();
      assert.doesNotMatch(await dialog().textContent(), /--[a-z]/);
      await check("rebuild-chosen");
    };
    add(1, "a");
    await cluster.json("POST", "/api/named-jobs", { language: "yaml", text, probation_ms: 0 });
    await writes("1");
    await chooseRebuild(2);
    await cluster.whileFrozen(async () => {
      await press("Apply", dialog());
      await see("Rebuild of revision 2");
      await check("building");
      await order("Cancel the rebuild", "Cancel the rebuild");
      await page.getByRole("row", { name: /^Revision 2 Skipped/ }).waitFor();
    });
    await runs("firsts", 1);
    await chooseRebuild(3);
    await press("Apply", dialog());
    await runs("firsts", 3);
    await see("State from a rebuild");
    add(2, "a");
    add(3, "b");
    await writes("1,3");

    const { job_id } = await named("firsts");
    await press("Reread a table");
    await see("The table can be read again");
    await check("reread");
    await press("Reread", dialog());
    await eventually("another run", () => named("firsts").then((job) => job.job_id !== job_id));
    await runs("firsts", 3);

    await press("Rewind", page.getByRole("row", { name: /^Revision 1/ }));
    await dialog().getByLabel("Accept duplicates").check();
    await see("This becomes revision 4");
    await check("rewind");
    for (const box of await dialog().getByLabel("Apply it, although").all()) await box.check();
    await press("Rewind", dialog());
    await writes("1,2,3,3");
  });

  it("stays on the page that the user has opened while a job was being deleted", async () => {
    const [hasLeft, isDeletion] = [Promise.withResolvers(), (url) => url.searchParams.has("purge")];
    await page.route(isDeletion, (route) => hasLeft.promise.then(() => route.continue()));
    await order("Delete", "Delete job");
    await open("/catalog");
    await see("The cluster keeps no tables");
    const answer = page.waitForResponse((response) => response.request().method() === "DELETE");
    hasLeft.resolve();
    await (await answer).finished();
    await page.unroute(isDeletion);
    await check("empty-catalog");
    assert.equal(new URL(page.url()).hash, "#/catalog");
    // The next test opens the catalog anew.
    await open("/jobs");
    await region("Ended jobs").waitFor();
  });

  it("browses the catalog, and downloads a null as an empty cell", async () => {
    const { problems } = await cluster.json("POST", "/api/sql/run", { text: `USE CATALOG cluster; CREATE DATABASE shop;
      CREATE TABLE clicks (page STRING, t TIMESTAMP(3), WATERMARK FOR t AS t) WITH ('connector' = 'datagen');
      CREATE VIEW shop.\`a\`\`b; <i>\` AS SELECT CAST(NULL AS STRING) AS missing, '<NULL>' AS written` });
    assert.deepEqual(problems, []);
    await open("/catalog");
    await region("Columns").getByText("*ROWTIME*").waitFor();
    await check("catalog");
    await press("a`b; <i>");
    await see("CREATE VIEW");
    await press("Query");
    await press("Run");
    await see("1 row");
    const [download] = await Promise.all([page.waitForEvent("download"), press("Download CSV")]);
    assert.equal(readFileSync(await download.path(), "utf8"), '"missing","written"\r\n,"<NULL>"\r\n');
  });

  it("says why a query waits or is refused, and draws what matters of its plan", async () => {
    await open("/sql");
    await type("SET 'parallelism.default' = '9'; SELECT * FROM cluster.`default`.clicks");
    await press("Run");
    await page.getByRole("status").getByText(/slots/).waitFor();
    assert.equal(await page.locator(".badge").textContent(), "Waiting");
    await check("waiting");
    await press("Stop");
    await type(`CREATE TABLE ${"W".repeat(40)} (n INT, t TIMESTAMP(3), WATERMARK FOR t AS t) WITH ('connector' = 'filesystem', 'path' = '${cluster.directory}/none', 'format' = 'json');
      SELECT SUM(n + 1) * 2 FROM TUMBLE(TABLE ${"W".repeat(40)}, DESCRIPTOR(t), INTERVAL '1' SECOND) WHERE n > 0 GROUP BY window_start, window_end`);
    await region("Graph of the job").getByText("window", { exact: true }).first().waitFor();
    const [name, kind] = await Promise.all([0, 1].map((at) => page.locator(".vertex text").nth(at).boundingBox()));
    assert.ok(name.x + name.width < kind.x, "a name ends before its kind");
    await press("Run");
    await page.locator(".findings .bad").waitFor();
    await check("plan");
    assert.equal(await page.getByText("were carried out").count(), 0);
  });

  it("gives a status the same look, whichever others there are", async () => {
    const looks = [];
    for (const statuses of [["driving", "driving", "loading"], ["delivered", "delivered", "driving"]]) {
      const path = join(cluster.directory, `${statuses[0]}.csv`);
      writeFileSync(path, `id,lat,lon,status\n${statuses.map((status, at) => `${at},5${at},9,${status}\n`).join("")}`);
      const id = await cluster.run(JSON.stringify({ name: statuses[0], operators: [
        { uid: "in", kind: "file_source", path, watch: "1 s", schema: ["id INT", "lat DOUBLE", "lon DOUBLE", "status STRING"] },
        { uid: "map", kind: "live", input: "in", key: ["id"], latitude: "lat", longitude: "lon", status: "status" },
      ] }));
      await open(`/jobs/${id}/map`);
      await see(`${statuses[0]} 2`);
      looks.push(await page.locator(".statuses label", { hasText: "driving" }).locator("i").evaluate((mark) => mark.outerHTML));
      await cluster.json("POST", `/api/jobs/${id}/cancel`);
    }
    assert.equal(looks[0], looks[1]);
  });

  it("shows a viewer no text, row or order, and works without WebSockets", async () => {
    cluster.token = cluster.weir("token", "create", "root", "--role", "admin");
    proxy.passesSockets = false;
    await open("/jobs/orders/revisions");
    await page.getByLabel("Token", { exact: true }).fill(cluster.weir("token", "create", "wall", "--role", "viewer"));
    await press("Log in");
    await see("A proxy may not pass on WebSockets");
    await see("Rollback to revision 1");
    await check("viewer");
    assert.equal(await page.locator("main").locator("button, .button, pre").count(), 0);
    assert.deepEqual(await page.locator(".tabs a").allTextContents(), ["Overview", "Timeline", "Dead letters", "Checkpoints", "State", "Revisions", "Configuration"]);
    await follow("Overview");
    await see("Records per second");
    await check("viewer-overview");
    await open("/jobs/orders/rows");
    await see("This takes the role operator");
    assert.deepEqual([(await page.context().cookies()).map(({ path }) => path), proxy.strays], [["/weir/"], []]);
  });
});

// The pages in a real browser, against a real cluster.
import assert from "node:assert/strict";
import { appendFileSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { Cluster, ROOT, SMALL_JOB, browser, eventually } from "./cluster.js";
import { MARKUP, openTab } from "./tab.js";

describe("pages", () => {
  let cluster, chromium, page, see, press, type, order, check;

  const open = (path) => page.goto(`${cluster.ui}/#${path}`);
  const drawn = () => page.locator(".vehicles").evaluate((canvas) => {
    const pixels = new Uint32Array(canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height).data.buffer);
    return { count: pixels.filter(Boolean).length, sum: pixels.reduce((sum, pixel, at) => sum + (pixel && at), 0) };
  });

  before(async () => {
    [cluster, chromium] = await Promise.all([Cluster.start({ coordinators: 3, workers: 2 }), browser()]);
    ({ page, see, press, type, order, check } = await openTab(chromium));
  });
  after(async () => {
    await chromium.close();
    cluster.stop();
  });

  it("show the trucks, their job and its recovery", async () => {
    await open("/");
    await see("No job runs");
    await check("empty");
    const parameters = { output: cluster.directory, trucks: "300", speedup: "120", "parallelism.default": "2" };
    const job = await cluster.run(readFileSync(join(ROOT, "examples/truck-tracking/live.yaml"), "utf8"), parameters);
    await page.getByRole("link", { name: "truck-tracking-live" }).click();
    await page.getByRole("link", { name: "Map", exact: true }).click();
    const first = await eventually("trucks are drawn", async () => (await drawn()).count > 1000 && drawn());
    await eventually("they move", async () => (await drawn()).sum !== first.sum);
    await see("fences 64");
    const depots = readFileSync(join(ROOT, "examples/truck-tracking/depots.jsonl"), "utf8").trim().split("\n").map((line) => JSON.parse(line));
    const wkt = ({ id, polygons }) => [id, `POLYGON ((${polygons[0][0].map((point) => point.join(" ")).join(", ")}))`];
    const { fences } = await cluster.json("GET", `/api/jobs/${job}/fences`);
    assert.deepEqual(new Map(fences.map(wkt)), new Map(depots.map(({ id, geometry }) => [id, geometry.replace(/[\d.]+/g, Number)])));
    await page.getByRole("region", { name: "Late shipments" }).getByRole("button").first().click();
    const details = page.getByRole("region", { name: "Selected row" });
    await details.getByText("shipment_id").waitFor();
    await press("Show all");
    await check("map");
    await press("Close");
    await details.waitFor({ state: "hidden" });
    await eventually("a click selects the truck in the middle, unless that has driven on", async () => {
      await page.getByRole("region", { name: "Rows of the map" }).getByRole("button").first().click();
      await page.locator(".ring:visible").waitFor();
      await press("Close");
      await details.waitFor({ state: "hidden" });
      await press("Zoom out");
      await press("Zoom out");
      await page.getByRole("application").click();
      const isSelected = await details.waitFor({ timeout: 5000 }).then(() => true, () => false);
      await press("Show all");
      return isSelected;
    });
    await eventually("all statuses are hidden", async () => {
      await page.getByRole("checkbox", { checked: true }).evaluateAll((boxes) => boxes[0]?.click());
      return (await drawn()).count === 0;
    });

    const { vertices } = await cluster.until(job, ({ checkpoints, bad_records }) => checkpoints.completed_count > 1 && bad_records > 0);
    const alerts = async () => (await cluster.json("GET", `/api/jobs/${job}/live/late_shipments?limit=1000`)).rows.map(({ id }) => id);
    const known = await alerts();
    cluster.weir("checkpoint", job);
    cluster.workers.find(({ line }) => line.includes(vertices[0].subtasks[0].worker)).kill("SIGKILL");
    await open(`/jobs/${job}/timeline`);
    await see("Output resumed");
    await check("timeline");
    await eventually("the alerts are back", async () => alerts().then((now) => known.every((id) => now.includes(id))));
    for (const [tab, text] of [["", "Records per second"], ["checkpoints", "Where the time went"], ["dead-letters", "Record"], ["live/late_shipments", "minutes_late"]]) {
      await open(`/jobs/${job}/${tab}`);
      await page.getByText(text, { exact: true }).first().waitFor();
      await check(tab.replace(/\/.*/, "") || "overview");
    }
    await order("Savepoint", "Take savepoint", { Directory: join(cluster.directory, "savepoints") });
    await see("The savepoint is at");
    await check("dialog");
    await press("Close");
    await order("Rescale", "Rescale", { Parallelism: "1" });
    await see("The job runs again");
    await press("Close");
    await order("Cancel", "Cancel job");
    await see("The job has ended");
  });

  it("keep users' text as text, and show rules and failures", async () => {
    await press("Dark theme");
    const input = join(cluster.directory, "rows.csv");
    writeFileSync(input, `text,n,at\n${MARKUP},1,2024-01-01T00:00:00Z\n=1+1,-2,2024-01-01T00:00:01Z\nbad,${MARKUP},2024-01-01T00:00:02Z\n`);
    const rows = { uid: "rows", kind: "file_source", path: input, watch: "1 s", schema: ["text STRING", "n INT", "at TIMESTAMP"] };
    const job = await cluster.run(JSON.stringify({ name: MARKUP, operators: [
      rows,
      { uid: "shown", kind: "live", input: "rows" },
      { uid: "times", kind: "watermark", input: "rows", column: "at" },
      { uid: "decide", kind: "rules", input: "times", rules: [{ id: "negative", version: 1, when: "n < 0", action: "block" }] },
      { uid: "decisions", kind: "blackhole", input: "decide" },
    ] }));
    await open(`/jobs/${job}/live/shown`);
    await page.getByRole("cell", { name: MARKUP }).waitFor();
    const [download] = await Promise.all([page.waitForEvent("download"), press("Download CSV")]);
    assert.match(readFileSync(await download.path(), "utf8"), /^"'=1\+1","-2",/m);
    await open(`/jobs/${job}/dead-letters`);
    await page.getByRole("region", { name: "Reasons", exact: true }).getByRole("cell", { name: "<img src=x" }).waitFor();
    await open(`/jobs/${job}/rules`);
    await see("n < 0");
    await check("rules");
    const wrong = { ...rows, watch: undefined, schema: ["text INT"] };
    const failed = await cluster.run(JSON.stringify({ name: "nothing-fits", operators: [wrong, { uid: "out", kind: "blackhole", input: "rows" }] }));
    await open(`/jobs/${failed}`);
    await see("Gave up after bad-record-csv");
    await check("failed");
    await open(`/jobs/${failed}/dead-letters`);
    await page.getByRole("region", { name: "Dead letters", exact: true }).getByText("rows.csv:2").click();
    await see("keeps up to 16");
    await check("kept-letters");
    await open("/jobs");
    await page.getByRole("link", { name: MARKUP }).waitFor();
    await check("jobs");
    assert.deepEqual([await page.locator("img").count(), await page.title()], [0, "Jobs · Weir"]);
    await press("Light theme");
  });

  it("draw the fences of a job, with their holes and names, towns and a scale", async () => {
    const square = (west, south, size) => [[west, south], [west + size, south], [west + size, south + size], [west, south + size], [west, south]];
    const path = join(cluster.directory, "fences.jsonl");
    // In the open Atlantic, where the map has one colour.
    const parts = [[square(-23, -3, 4), square(-22, -2, 2)], [square(-18, -1, 2)]];
    writeFileSync(path, JSON.stringify({ id: MARKUP, geometry: { type: "MultiPolygon", coordinates: parts } }));
    // A corridor along the 4th parallel south, and a circle at the 3rd north, both a degree wide.
    const around = { road: "LINESTRING (-23 -4, -21 -4, -19 -4)", yard: "POINT (-21 3)" };
    for (const [id, geometry] of Object.entries(around)) appendFileSync(path, `\n${JSON.stringify({ id, geometry, radius_m: 55_600 })}`);
    const job = await cluster.run(`${SMALL_JOB}
  - {uid: times, kind: watermark, input: reports, column: event_time}
  - {uid: areas, kind: file_source, path: "${path}", watch: 1 s, format: raw, schema: [fence STRING], parallelism: 1}
  - {uid: visits, kind: geofence, inputs: [times, areas], key: [truck_id]}
  - {uid: events, kind: blackhole, input: visits}`);
    await page.evaluate(() => {
      const { prototype } = window.CanvasRenderingContext2D;
      const { fillText } = prototype;
      window.texts = new Set();
      prototype.fillText = function (text, ...place) {
        window.texts.add(text);
        fillText.call(this, text, ...place);
      };
    });
    // At this scale a degree has 50 pixels.
    await open(`/jobs/${job}/map?at=0,-20,18000`);
    const filled = (south = 0.5) => page.locator(".surface canvas").first().evaluate((canvas, south) => {
      const at = (longitude) => canvas.getContext("2d").getImageData(canvas.width / 2 + (longitude + 20) * 50, canvas.height / 2 + south * 50, 1, 1).data.join();
      return [-22.5, -21, -19.5, -18.5, -17].map((longitude) => Number(at(longitude) !== at(-25))).join("");
    }, south);
    await eventually("both parts are filled, and not the hole", async () => (await filled()) === "10101");
    assert.deepEqual([await filled(3.6), await filled(3.3), await filled(-3)], ["11100", "00000", "01000"]);
    const isWritten = (text) => page.evaluate((text) => window.texts.has(text), text);
    assert.deepEqual([await isWritten(`${MARKUP.slice(0, 40)}…`), await isWritten("200 km"), await page.locator("img").count()], [true, true, 0]);
    await check("fences");
    await page.getByRole("checkbox", { name: "fences" }).click();
    await eventually("they are hidden", async () => (await filled()) === "00000");
    await open(`/jobs/${job}/timeline`);
    await see("Events, newest first");
    await open(`/jobs/${job}/map?at=48.14,11.58,300000`);
    await eventually("towns are named", () => isWritten("Dachau"));
    await check("towns");
    cluster.weir("cancel", job);
  });

  it("run the examples of the SQL editor, and mark problems at their lines", async () => {
    await open("/sql");
    await page.getByRole("region", { name: "Graph of the job" }).waitFor();
    await press("Run");
    await see("8 rows");
    const result = page.getByRole("region", { name: "Result" });
    const first = await result.textContent();
    await eventually("the counts rise", async () => (await result.textContent()) !== first);
    await check("sql");
    const query = (await page.getByRole("link", { name: "Open its job" }).getAttribute("href")).split("/").pop();
    await press("Stop");
    await cluster.until(query, ({ summary }) => summary.state === "CANCELED");
    await page.getByLabel("Examples").selectOption("Windows in event time");
    await press("Run");
    await result.getByText("top_kmh").waitFor();
    await page.getByLabel("Examples").selectOption("Trucks on a map");
    await press("Run");
    await see("A job was started");
    await type("SET 'dead-letters.budget.share' = '100%';\nSELECT SUM(CAST(amount AS INT)) FROM (VALUES ('10'), ('<img src=x>'), ('30')) AS payments (amount);");
    await press("Run");
    await page.getByText("Incomplete", { exact: true }).waitFor();
    await see(/leaves out 1 bad record.*<img src=x>/);
    await check("incomplete");
    await type("CREATE VIEW speeds AS SELECT 1 AS speed_kmh;\nSELECT sped_kmh FROM speeds;");
    await page.getByRole("listitem").filter({ hasText: /Line 2.*did you mean 'speed_kmh'/ }).waitFor();
    await type("CREATE TABLE t (a INT) WITH ('connector' = '");
    await page.keyboard.type("data");
    await page.getByRole("option", { name: "datagen" }).waitFor();
  });

  it("show all problems of a job file in place, and submit one", async () => {
    await open("/submit");
    await page.getByRole("heading", { name: "Submit a job file" }).waitFor();
    await page.getByRole("region", { name: "Graph of the job" }).waitFor();
    const example = await page.locator(".cm-line").allTextContents();
    await type(example.join("\n").replace("trucks: 500", "truks: 500").replace("kind: live", "kind: life"));
    await page.getByRole("listitem").filter({ hasText: /Line 6.*did you mean 'trucks'/ }).waitFor();
    await page.getByRole("listitem").filter({ hasText: /Line 22.*did you mean 'live'/ }).waitFor();
    await check("submit");
    await type(example.join("\n"));
    await press("Submit");
    await page.getByRole("link", { name: "Last minute" }).click();
    await see("iberia");
    await order("Stop", "Stop job");
    await see("Its savepoint is at");
    await press("Close");
    await see("Has finished");
  });

  it("log in, outlive their leader, and say when they are disconnected", async () => {
    const job = await cluster.run(SMALL_JOB);
    cluster.token = cluster.weir("token", "create", "root", "--role", "admin");
    await page.getByLabel("Token", { exact: true }).fill("wrong");
    await press("Log in");
    await see("not one of this cluster");
    await check("login");
    const gateway = await cluster.serve("gateway", "-m", cluster.address);
    cluster.ui = gateway.ui;
    await open("/access");
    await page.getByLabel("Token", { exact: true }).fill(cluster.token);
    await press("Log in");
    await order("New token", "Make token", { Name: "wall-display" });
    const viewer = await page.locator(".secret").textContent();
    await press("Close");
    await check("access");
    await Promise.all([page.waitForEvent("load"), press("Log out")]);
    await page.getByLabel("Token", { exact: true }).fill(viewer);
    await press("Log in");
    await see("This takes the role admin");
    await open(`/jobs/${job}/map`);
    await page.getByRole("checkbox").first().waitFor();
    assert.equal(await page.getByRole("button", { name: "Cancel" }).count(), 0);

    await open("/cluster");
    const leader = () => page.getByRole("row").filter({ hasText: "Leader" }).textContent();
    const before = await leader();
    await page.evaluate(() => (window.isSamePage = true));
    cluster.coordinators.find(({ line }) => before.includes(line.split(" ").pop())).kill("SIGKILL");
    await eventually("another one leads", async () => (await leader()) !== before);
    await check("cluster");
    gateway.kill("SIGKILL");
    await page.getByRole("alert").getByText("Disconnected").waitFor();
    assert.ok(await page.evaluate(() => window.isSamePage));
  });
});

// The speed of the map, and what the web UI costs a job. docs/performance.md has the command and the figures.
import { readFileSync } from "node:fs";
import WebSocket from "ws";
import { Cluster, browser, eventually, sleep } from "./cluster.js";

const TRUCKS = 100_000;
const REPORTS_PER_S = 10_000;
const [TABS, PAIRS, WINDOW_MS] = [10, 5, 6000];
/** One report in a hundred moves a probe along this latitude. Its longitude tells when it entered the job. */
const PROBE = { latitude: -50, periodMs: 10_000, degrees: 300, scale: 1000 };

const script = (pace) => `
CREATE TABLE reports (truck_id STRING, status STRING, lat DOUBLE, lon DOUBLE)
WITH ('connector' = 'fleet', 'trucks' = '${TRUCKS}', 'duration' = '30 d', 'pace' = '${pace}', 'malformed' = '0');
CREATE TABLE trucks (truck_id STRING, status STRING, lat DOUBLE, lon DOUBLE, PRIMARY KEY (truck_id) NOT ENFORCED)
WITH ('connector' = 'live', 'latitude' = 'lat', 'longitude' = 'lon', 'status' = 'status');
INSERT INTO trucks SELECT IF(is_probe, 'probe', truck_id), status, IF(is_probe, ${PROBE.latitude}e0, lat),
  IF(is_probe, ((MOD(SECOND(entered), 10) * 1000 + MOD(EXTRACT(MILLISECOND FROM entered), 1000)) / ${PROBE.periodMs}e0 - 0.5) * ${PROBE.degrees}, lon)
FROM (SELECT *, ${pace ? "truck_id LIKE '%00'" : "FALSE"} AS is_probe, CURRENT_TIMESTAMP AS entered FROM reports);`;

const quantile = (values, share) => values.toSorted((a, b) => a - b)[Math.floor((values.length - 1) * share)];
const tell = (what, value, unit, floor) => console.log(`${what.padEnd(52)}${value.toFixed(1).padStart(9)} ${unit.padEnd(9)} floor: ${floor}`);

/** Starts the job, and waits until nearly all trucks are on its map. */
async function start(cluster, pace) {
  const { results, problems } = await cluster.json("POST", "/api/sql/run", { text: script(pace) });
  if (problems.length) throw new Error(JSON.stringify(problems));
  const job = results.at(-1).job_id;
  const map = (await cluster.until(job, ({ live_sinks }) => live_sinks.length)).live_sinks[0].operator;
  const rows = async () => (await cluster.http("GET", `/api/jobs/${job}/live/${encodeURIComponent(map)}?limit=1`)).json.match_count;
  await eventually("the trucks are there", async () => (await rows()) > 0.97 * TRUCKS);
  return { job, map };
}

/** In the page: the age of the probe's position in every frame that is drawn. */
async function ages({ latitude, periodMs, degrees, scale }) {
  const [found, context] = [[], document.querySelector(".vehicles").getContext("2d")];
  const below = -Math.log(Math.tan(Math.PI / 4 + (latitude * Math.PI) / 360)) / (2 * Math.PI);
  const put = context.putImageData.bind(context);
  context.putImageData = (image, ...place) => {
    put(image, ...place);
    const row = new Uint32Array(image.data.buffer, 4 * image.width * Math.floor(image.height / 2 + below * scale), image.width);
    const x = row.findIndex(Boolean);
    const entered = ((((x - image.width / 2) / scale) * 360) / degrees + 0.5) * periodMs;
    found.push(x < 0 ? periodMs : (Date.now() - entered) % periodMs);
  };
  await new Promise((resolve) => setTimeout(resolve, 2 * periodMs));
  return found;
}

/**
 * The sockets of tabs that show the map; the first one never acknowledges. They are no pages, since viewers have
 * machines of their own, and ten pages here would take their time from the worker.
 */
function openTabs(ui, watch) {
  return Array.from({ length: TABS }, (_, at) => {
    const socket = Object.assign(new WebSocket(`${ui.replace("http", "ws")}/api/socket`), { binaryType: "fragments", frameCount: 0 });
    socket.on("open", () => socket.send(JSON.stringify({ watch: { number: 1, ...watch } })));
    socket.on("message", (_, isFrame) => {
      socket.frameCount += Number(isFrame);
      if (at > 0) socket.send(isFrame ? '"frame"' : '"update"');
    });
    return socket;
  });
}

async function rate(cluster) {
  const address = cluster.workers[0].line.match(/metrics at (\S+)\/metrics/)[1];
  const count = async () => {
    const { text } = await cluster.http("GET", "/metrics", { ui: address });
    const counts = [...text.matchAll(/^weir_task_operator_numRecordsOut\{.*\} (\S+)$/gm)];
    return [counts.reduce((sum, [, count]) => sum + Number(count), 0), performance.now()];
  };
  await sleep(1000);
  const [before, from] = await count();
  await sleep(WINDOW_MS);
  const [after, until] = await count();
  return (after - before) / (until - from);
}

const [cluster, chromium] = await Promise.all([Cluster.start(), browser()]);
const gateway = await cluster.serve("gateway", "-m", cluster.address);
const page = await chromium.newPage({ viewport: { width: 1366, height: 768 } });
await page.goto(gateway.ui);
await page.getByText("No job runs").waitFor();
const sizes = await page.evaluate(() => performance.getEntries().map((entry) => entry.transferSize ?? 0));
tell("First load, compressed", sizes.reduce((sum, size) => sum + size) / 1000, "KB", "at most 250");

const paced = await start(cluster, REPORTS_PER_S);
await page.goto(`${gateway.ui}/#/jobs/${paced.job}/map?at=0,0,${PROBE.scale}`);
await page.locator(".vehicles").waitFor();
await sleep(3000);
const drawn = await page.evaluate(ages, PROBE);
tell("Map with 100,000 trucks", drawn.length / (PROBE.periodMs / 500), "frames/s", "at least 30");
tell("Age of the drawn position at 10,000 reports/s, p99", quantile(drawn, 0.99), "ms", "at most 2000");
cluster.weir("cancel", paced.job);
await chromium.close();

const [flat, ratios] = [await start(cluster, 0), []];
for (let pair = 0; pair < PAIRS; pair++) {
  const alone = await rate(cluster);
  const tabs = openTabs(gateway.ui, flat);
  ratios.push((await rate(cluster)) / alone);
  if (tabs.slice(1).some(({ frameCount }) => frameCount < 2)) throw new Error("a tab gets no positions");
  tabs.forEach((socket) => socket.close());
}
tell("Throughput lost to ten tabs, one of them stalled", 100 * (1 - quantile(ratios, 0.5)), "%", "at most 10");
const peak = readFileSync(`/proc/${gateway.pid}/status`, "utf8").match(/VmHWM:\s+(\d+)/)[1];
tell("Peak memory of the gateway", peak / 1000, "MB", "at most 200");
cluster.stop();

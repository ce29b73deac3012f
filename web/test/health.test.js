// Broken jobs on a real cluster: what the diagnosis and the metric of the alerts say, and the warning of repeated rows.
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { Cluster, SMALL_JOB, eventually } from "./cluster.js";

const GENERATED = "'connector' = 'datagen', 'rows-per-second' = '10'";
const TIMED = "k INT, t TIMESTAMP(3), WATERMARK FOR t AS t";
const counted = (table) => `CREATE TABLE counts (n BIGINT) WITH ('connector' = 'blackhole');
  INSERT INTO counts SELECT COUNT(*) FROM TUMBLE(TABLE ${table}, DESCRIPTOR(t), INTERVAL '1' SECOND) GROUP BY window_start, window_end`;

describe("health", { concurrency: true }, () => {
  let cluster;
  const webhook = createServer((_, answer) => answer.writeHead(503).end());

  before(async () => {
    await once(webhook.listen(0, "127.0.0.1"), "listening");
    cluster = await Cluster.start({ env: () => ({ WEIR_HTTP_SINK_NETWORKS: "127.0.0.1" }) });
  });
  after(() => {
    cluster.stop();
    webhook.close();
  });

  async function start(text) {
    const { results, problems } = await cluster.json("POST", "/api/sql/run", { text });
    assert.deepEqual(problems, []);
    return results.at(-1).job_id;
  }

  /** Waits until the job is unhealthy in these words, and the metric has the finding. */
  async function finds(id, kind, words) {
    await cluster.until(id, ({ vitals }) => ["WARNING", "BAD"].includes(vitals.health) && words.test(vitals.diagnosis));
    const line = new RegExp(`^weir_job_finding\\{job_id="${id}".*finding="${kind}"\\} 1`, "m");
    await eventually(`${line}`, async () => line.test((await cluster.http("GET", "/metrics")).text));
  }

  it("finds rows that a time from the future makes late, also after the end", async () => {
    const id = await start(`CREATE TABLE orders (n BIGINT, made TIMESTAMP(3),
        t AS CASE WHEN n = 5 THEN TIMESTAMP '2100-01-01 00:00:00.000' ELSE made END, WATERMARK FOR t AS t)
      WITH (${GENERATED}, 'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '100000',
        'weir.watermark.max_clock_lead' = 'unbounded'); ${counted("orders")}`);
    await finds(id, "late-records", /has dropped \d+ of \d+ records as late: its watermark is \d+ d in the future/);
    cluster.weir("stop", id);
    await finds(id, "incomplete-result", /has finished, but its result is incomplete: it lacks \d+ late/);
  });

  it("finds a webhook that is down", async () => {
    const id = await start(`CREATE TABLE alerts (k INT) WITH (${GENERATED});
      CREATE TABLE pager (k INT) WITH ('connector' = 'http', 'url' = 'http://127.0.0.1:${webhook.address().port}');
      INSERT INTO pager SELECT k FROM alerts`);
    await finds(id, "undelivered-output", /the sink `[^`]*pager/);
  });

  it("finds a silent input, but only where rows wait for it", async () => {
    const path = join(cluster.directory, "refunds");
    mkdirSync(path);
    writeFileSync(join(path, "0.json"), '{"k": 1, "t": "2024-01-01 00:00:00"}\n');
    const moves = `CREATE TABLE orders (${TIMED}) WITH (${GENERATED});
      CREATE TABLE refunds (${TIMED}) WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = 'json', 'source.monitor-interval' = '1 s');
      CREATE VIEW moves AS SELECT * FROM orders UNION ALL SELECT * FROM refunds;`;
    const copy = await start(`${moves} CREATE TABLE copied (k INT, t TIMESTAMP(3)) WITH ('connector' = 'blackhole'); INSERT INTO copied SELECT * FROM moves`);
    await finds(await start(moves + counted("moves")), "held-watermark", /the watermark is held by `[^`]*refunds/);
    await cluster.until(copy, ({ vitals }) => vitals.health === "GOOD");
  });

  it("finds a job that waits for slots", async () => {
    const empty = await Cluster.start({ workers: 0 });
    try {
      await empty.json("POST", "/api/jobs", { text: SMALL_JOB });
      await eventually("the finding", async () => (await empty.http("GET", "/metrics")).text.includes('finding="waits-for-slots"} 1'));
    } finally {
      empty.stop();
    }
  });

  it("warns of a savepoint that its job or a later one has published beyond", async () => {
    const file = join(cluster.directory, "job.yaml");
    const text = `${SMALL_JOB}  - {uid: out, kind: file_sink, input: reports, path: "${cluster.directory}/out/", format: json}\n`;
    writeFileSync(file, text);
    const save = (...words) => cluster.weir(...words).match(/\S+savepoint-[\w-]+/)[0];
    const goesOn = async (id) => {
      const { source_records } = await cluster.until(id, (job) => job.source_records > 0);
      await cluster.until(id, (job) => job.source_records > source_records + 100);
    };
    const restore = async (path) => {
      const id = cluster.weir("run", "-d", "--allow-duplicates", "-s", path, file).match(/[0-9a-f]{32}/)[0];
      return [id, (await cluster.json("GET", `/api/jobs/${id}`)).risks.map((risk) => risk.reason).join()];
    };
    const first = await cluster.run(text);
    const early = save("savepoint", first, cluster.directory);
    await goesOn(first);
    const last = save("stop", "--savepointPath", cluster.directory, first);
    const [second, risks] = await restore(last);
    assert.equal(risks, "");
    await goesOn(second);
    save("stop", "--savepointPath", cluster.directory, second);
    for (const path of [last, early]) {
      const [id, risks] = await restore(path);
      assert.match(risks, /has published output of 'out' after this savepoint, so rows will repeat/);
      assert.doesNotMatch(risks, /[0-9a-f]{32}/, "a script would take it for the id of the new job");
      cluster.weir("cancel", id);
      await cluster.until(id, ({ summary }) => summary.ended_at_unix_ms);
    }
  });
});

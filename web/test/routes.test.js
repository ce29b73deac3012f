// The routes of a real cluster: every role on every route, bad requests, Flink's shapes, SQL sessions, and confined files.
import assert from "node:assert/strict";
import { existsSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { Cluster, SMALL_JOB, eventually, firstsJob } from "./cluster.js";

const ROLES = ["nobody", "viewer", "operator", "admin"];
const PUBLIC = ["/", "/assets/{name}", "/manual", "/manual/", "/manual/{path}", "/api/openapi.json", "/api/login", "/api/logout"];
const OF_ADMINS = /^\/api\/(tokens|audit|workers\/)|^\/savepoint-disposal/;
const WITH_ROWS = /\/live\/|dead-letters|rules|fences|data-sets|^\/api\/.*\/(document|logs|rows|revisions)\b|^\/api\/sql|^\/sessions/;
const NO_JOB = "0".repeat(32);

/** The role that a route must take, by the rules of docs/operating/access.md. */
function roleOf(method, path) {
  if (PUBLIC.includes(path)) return "nobody";
  if (path.includes("/tables/")) return "push";
  if (OF_ADMINS.test(path)) return "admin";
  return method !== "GET" || WITH_ROWS.test(path) ? "operator" : "viewer";
}

/** The names and types of all fields, at all depths. Of a list, those of its first item. */
function shape(value) {
  if (Array.isArray(value)) return value.slice(0, 1).map(shape);
  return value && typeof value === "object" ? Object.fromEntries(Object.entries(value).map(([name, part]) => [name, shape(part)])) : typeof value;
}

describe("routes", () => {
  let cluster, job, files;
  const tokens = { nobody: "" };

  before(async () => {
    cluster = await Cluster.start({ env: (directory) => ({ WEIR_JOB_FILES: (files = join(directory, "files")), WEIR_MANUAL_DIR: join(directory, "site") }) });
    mkdirSync(files);
    job = await cluster.run(SMALL_JOB);
  });
  after(() => cluster.stop());

  it("needs no token until there is one, and then on HTTP and gRPC", async () => {
    assert.equal((await cluster.json("GET", "/api/caller")).role, "ADMIN");
    assert.throws(() => cluster.weir("token", "create", "first", "--role", "viewer"), /first make a token with the role admin/);
    tokens.admin = cluster.weir("token", "create", "root", "--role", "admin");
    assert.throws(() => cluster.weir("list"), /needs a token/);
    for (const path of ["/metrics", "/healthz", "/readyz"]) assert.equal((await cluster.http("GET", path)).status, 200);
    cluster.token = tokens.admin;
    for (const role of ["viewer", "operator", "push"]) tokens[role] = cluster.weir("token", "create", role, "--role", role);
    assert.match(cluster.weir("token", "list"), /operator +operator +\*/);
    assert.throws(() => cluster.weir("token", "revoke", "root"), /nobody could manage/);
    await cluster.addWorker();
  });

  it("gives each route to exactly the roles that may have it", async () => {
    const { paths } = await cluster.json("GET", "/api/openapi.json");
    const routes = Object.entries(paths).flatMap(([path, methods]) => Object.entries(methods).map(([method, route]) => [method.toUpperCase(), path, route]));
    assert.ok(routes.length > 70);
    for (const [method, path, route] of routes) {
      assert.equal(route["x-role"], roleOf(method, path), `${method} ${path}`);
      for (const prefix of route.tags[0].match(/Flink|SQL/) ? ["", "/v1"] : [""]) {
        for (const role of [...ROLES, "push"]) {
          const { status, json } = await cluster.http(method, prefix + path.replace(/{\w+}/g, NO_JOB), { token: tokens[role] });
          const what = `${role}: ${method} ${prefix}${path}: ${status} ${json?.errors}`;
          const least = route["x-role"] === "push" ? "operator" : route["x-role"];
          const isRefused = role === "push" ? ![role, "nobody"].includes(route["x-role"]) : ROLES.indexOf(role) < ROLES.indexOf(least);
          if (isRefused) assert.equal(status, role === "nobody" ? 401 : 403, what);
          else assert.ok(![401, 403, 405].includes(status) && status < 500, what);
          if (status >= 400) assert.ok(json.errors[0].length > 10, what);
        }
      }
    }
  });

  it("serves the manual to everybody, and no file beside it", async () => {
    const get = (path) => cluster.http("GET", path, { token: "" });
    const site = join(cluster.directory, "site");
    mkdirSync(join(site, "docs/errors"), { recursive: true });
    writeFileSync(join(site, "index.html"), "first page");
    assert.match((await get("/manual/")).text, /run `make docs`/);
    assert.match((await get("/manual/docs/errors/sink-io.html")).text, /# sink-io/);
    writeFileSync(join(site, "docs/errors", "index.html"), "all codes");
    assert.equal((await get("/manual")).headers.location, "manual/");
    assert.equal((await get("/manual/")).text, "first page");
    const { text, headers } = await get("/manual/docs/errors/");
    assert.deepEqual([text, headers["content-type"]], ["all codes", "text/html; charset=utf-8"]);
    assert.match(headers["content-security-policy"], /^default-src 'self';.* style-src 'self' 'unsafe-inline';/);
    const beside = join(cluster.directory, "beside.txt");
    writeFileSync(beside, "private");
    symlinkSync(beside, join(site, "link.txt"));
    for (const name of ["..%2Fbeside.txt", encodeURIComponent(beside), "link.txt", "docs", "%00"]) assert.equal((await get(`/manual/${name}`)).status, 404, name);
  });

  it("keeps a token to its jobs, its role and its time, and writes it down", async () => {
    const own = cluster.weir("token", "create", "fraud-team", "--role", "operator", "--jobs", "fraud-*");
    const status = async (method, path, body) => (await cluster.http(method, path, { token: own, body })).status;
    assert.deepEqual((await cluster.http("GET", "/jobs", { token: own })).json.jobs, []);
    assert.ok(!(await cluster.http("GET", "/api/workers", { token: own })).text.includes(job));
    assert.deepEqual([await status("GET", `/api/jobs/${job}/live/trucks`), await status("PATCH", `/jobs/${job}`)], [403, 403]);
    assert.equal(await status("GET", `/api/jobs/${job}/dead-letters?all_runs=true`), 403);
    assert.deepEqual([await status("POST", "/api/jobs", { text: SMALL_JOB }), await status("POST", "/api/sql/run", { text: "SET 'pipeline.name' = 'other'; SELECT 1" })], [403, 403]);
    const started = await cluster.http("POST", "/api/jobs", { token: own, body: { text: SMALL_JOB, parameters: { name: "fraud-eu" } } });
    assert.equal(await status("PATCH", `/jobs/${started.json.results[0].job_id}`), 202);
    cluster.token = tokens.viewer;
    assert.throws(() => cluster.weir("cancel", job), /'cancel' takes the role operator/);
    assert.match(cluster.weir("info", job), /RUNNING[^]*Diagnosis {2}\w/);
    cluster.token = tokens.admin;
    cluster.weir("token", "revoke", "fraud-team");
    assert.equal(await status("GET", "/jobs"), 401);
    const brief = cluster.weir("token", "create", "brief", "--role", "viewer", "--expires-in", "1ms");
    assert.match((await cluster.http("GET", "/jobs", { token: brief })).text, /has expired/);
    const audit = cluster.weir("audit");
    assert.match(audit, /token fraud-team .* cancel +fraud-eu .* done/);
    assert.match(audit, /token viewer .* cancel +small .* refused/);
    assert.match(audit, /no valid token.* refused: no token/);
    assert.ok(!audit.includes(own) && !readFileSync(join(cluster.directory, "coordinator-0.log"), "utf8").includes(own));
  });

  it("applies, suspends, resumes and deletes a named job, within the names of a token", async () => {
    const [all, one] = ["/api/named-jobs", "/api/named-jobs/tolls"];
    const file = { language: "yaml", text: SMALL_JOB, parameters: { name: "tolls" } };
    const status = async (method, path, body, token) => (await cluster.http(method, path, { body, token })).status;
    const outcome = async (more) => (await cluster.json("POST", all, { ...file, probation_ms: 0, ...more })).outcome;
    const reaches = (phase) => eventually(phase, async () => (await cluster.json("GET", one)).phase === phase);
    assert.deepEqual([await outcome({ dry_run: true }), await status("GET", one)], ["APPLIED", 404]);
    assert.deepEqual([await outcome(), await outcome(), await outcome({ text: "operators: 1" })], ["APPLIED", "UNCHANGED", "REFUSED"]);
    await reaches("RUNNING");
    assert.deepEqual(await cluster.json("GET", `${one}/revisions/1`), file);
    const stranger = cluster.weir("token", "create", "ferries", "--role", "operator", "--jobs", "ferry-*");
    assert.deepEqual((await cluster.http("GET", all, { token: stranger })).json.jobs, []);
    const ofRebuilds = [["POST", `${one}/reread`, { table: "reports" }], ["POST", `${one}/cancel-rebuild`], ["POST", `${one}/rollback`, { rewind: true }]];
    for (const [method, path, body] of [["POST", all, file], ["GET", `${one}/revisions/1`], ["POST", `${one}/suspend`], ["DELETE", one], ...ofRebuilds]) {
      assert.equal(await status(method, path, body, stranger), 403, `${method} ${path}`);
    }
    assert.deepEqual([await status("POST", `${one}/suspend`, { dry_run: true }), await status("GET", `${one}/revisions/last`)], [400, 400]);
    assert.deepEqual([await status("POST", `${all}?dry_run=true`, file), await status("POST", `${one}/rollback?dry_run=true`)], [400, 400]);
    await cluster.json("POST", `${one}/suspend`);
    await reaches("SUSPENDED");
    assert.equal(await outcome({ text: SMALL_JOB.replace("500 ms", "600 ms"), suspend: true, base_revision: 1 }), "APPLIED");
    assert.equal(await status("POST", all, { ...file, base_revision: 1 }), 409);
    await cluster.json("POST", `${one}/resume`);
    await reaches("RUNNING");
    await cluster.json("DELETE", `${one}?purge=true`);
    await eventually("it is gone", async () => (await status("GET", one)) === 404);
  });

  it("rebuilds, rereads and rewinds a named job, and cancels a rebuild", async () => {
    const [all, one] = ["/api/named-jobs", "/api/named-jobs/firsts"];
    const { text, add, written } = firstsJob(files);
    const apply = (key, more) => cluster.json("POST", all, { language: "yaml", text, parameters: { key }, probation_ms: 0, ...more });
    const runs = (revision) => eventually(`revision ${revision} runs`, async () => {
      const job = await cluster.json("GET", one);
      return job.phase === "RUNNING" && job.revision === revision && job;
    });
    const writes = (rows) => eventually(`the rows are ${rows}`, () => written() === rows);
    add(1, "a");
    await apply("n");
    await writes("1");
    await runs(1);
    const refused = await apply("shop", { from_now_on: true });
    assert.deepEqual([refused.outcome, refused.ways.map(({ field }) => field)], ["REFUSED", ["rebuild", "discard", "fresh"]]);
    await cluster.whileFrozen(async () => {
      const { job } = await apply("shop", { rebuild: true });
      assert.deepEqual([job.phase, job.rebuild.kind, job.rebuild.can_cancel], ["BUILDING", "rebuild", true]);
      assert.equal((await cluster.http("POST", `${one}/cancel-rebuild`, { body: { dry_run: true } })).status, 400);
      const cancelled = await cluster.json("POST", `${one}/cancel-rebuild`);
      assert.deepEqual([cancelled.rebuild, cancelled.target_revision, cancelled.revisions[0].status], [null, 1, "SKIPPED"]);
    });
    await apply("shop", { rebuild: true, since_unix_ms: 0, keep_cut_ms: 3_600_000 });
    const { revisions: [rebuilt, , first], job_id } = await runs(3);
    assert.equal(rebuilt.state_from, "rebuild");
    assert.ok(Math.abs(first.rewindable_until_unix_ms - Date.now() - 3_600_000) < 600_000);
    add(2, "a");
    add(3, "b");
    await writes("1,3");

    assert.equal((await cluster.json("POST", `${one}/reread`, { table: "none" })).outcome, "REFUSED");
    assert.equal((await cluster.json("POST", `${one}/reread`, { table: "in" })).job.rebuild.kind, "reread");
    assert.notEqual((await runs(3)).job_id, job_id);

    const rewind = { revision: 1, rewind: true };
    assert.match((await cluster.json("POST", `${one}/rollback`, rewind)).problems[0].reason, /a second time/);
    await cluster.json("POST", `${one}/rollback`, { ...rewind, allow_duplicates: true });
    assert.equal((await runs(4)).revisions[0].state_from, "rewind");
    await writes("1,2,3,3");
    await cluster.json("DELETE", `${one}?purge=true`);
  });

  it("shows viewers no row that a failure quotes", async () => {
    const path = join(files, "private.csv");
    writeFileSync(path, "a\nprivate-value\n");
    const operators = [{ uid: "a", kind: "file_source", path, schema: ["a INT"] }, { uid: "b", kind: "blackhole", input: "a" }];
    const failed = await cluster.run(JSON.stringify({ name: "private", operators }));
    await cluster.until(failed, ({ summary }) => summary.state === "FAILED");
    for (const route of [`/api/jobs/${failed}`, `/jobs/${failed}/exceptions`]) {
      const quotes = async (role) => (await cluster.http("GET", route, { token: tokens[role] })).text.includes("private-value");
      assert.deepEqual([await quotes("operator"), await quotes("viewer")], [true, false], route);
    }
  });

  it("refuses bad requests, and changes nothing", async () => {
    const cancel = `/api/jobs/${job}/cancel`;
    const socket = { Connection: "Upgrade", Upgrade: "websocket", "Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": "a".repeat(22) + "==" };
    for (const [status, method, path, options] of [
      [403, "POST", cancel, { headers: { Origin: "http://evil.example" } }],
      [403, "POST", cancel, { headers: { Host: "evil.example" } }],
      [403, "GET", "/api/socket", { headers: { ...socket, Origin: "http://evil.example" } }],
      [415, "POST", cancel, { body: "{}", headers: { "Content-Type": "text/plain" } }],
      [400, "POST", cancel, { body: "{" }],
      [400, "POST", cancel, { body: "[]" }],
      [413, "POST", cancel, { headers: { "Content-Length": `${1e9}` } }],
      [431, "POST", cancel, { headers: { Cookie: "x".repeat(20_000) } }],
      [401, "POST", cancel, { token: "weir_wrong" }],
      [405, "GET", cancel, {}],
      [404, "GET", "/api/nothing", {}],
      [400, "GET", "/jobs/no-id", {}],
      [400, "POST", `/api/jobs/${job}/rescale`, { body: { parallelism: 0 } }],
      [400, "POST", `/api/jobs/${job}/stop`, { body: { savepoint: false, drian: true } }],
      [400, "GET", `/api/jobs/${job}/live/trucks?limit=1001`, {}],
      [400, "GET", `/api/jobs/${job}/dead-letters?limit=0`, {}],
      [400, "POST", "/v1/jobs", { body: "x", headers: { "Content-Type": "multipart/form-data; boundary=x" } }],
    ]) {
      const answer = await cluster.http(method, path, options);
      assert.deepEqual([answer.status, answer.json.errors.length], [status, 1], `${method} ${path}: ${answer.text}`);
      assert.match(answer.headers["content-security-policy"], /^default-src 'self';.* frame-ancestors 'none'/);
    }
    assert.equal((await cluster.http("GET", "/api/socket", { headers: socket })).status, 101);
    assert.equal((await cluster.json("GET", `/jobs/${job}/status`)).status, "RUNNING");
    const logins = [];
    // A minute may end on the way.
    while (logins.length < 22) logins.push((await cluster.http("POST", "/api/login", { body: { token: "wrong" } })).status);
    assert.deepEqual([...new Set(logins)], [401, 429]);
  });

  it("confines the files of jobs", async () => {
    const [inside, outside] = [join(files, "in.csv"), join(cluster.directory, "secret.csv")];
    for (const file of [inside, outside]) writeFileSync(file, "a\n1\n");
    symlinkSync(outside, join(files, "link.csv"));
    const copy = (from, to) => `name: copy\noperators: [{uid: a, kind: file_source, path: "${from}", schema: [a INT]}, {uid: b, kind: file_sink, input: a, path: "${to}"}]\n`;
    const out = join(files, "out.csv");
    for (const text of [
      copy(outside, out),
      copy(join(files, "link.csv"), out),
      copy(inside, `${files}/../out.csv`),
      `${copy(inside, out)}config: {execution.checkpointing.dir: "${cluster.directory}/other"}`,
    ]) assert.match((await cluster.json("POST", "/api/jobs", { text })).problems[0].reason, /WEIR_JOB_FILES/);
    assert.match((await cluster.http("POST", `/api/jobs/${job}/savepoint`, { body: { directory: cluster.directory } })).text, /WEIR_JOB_FILES/);
    const lookup = `, {uid: l, kind: lookup, input: a, left_key: [a], right_key: [b], table: {kind: file, path: "${outside}", schema: [b INT]}}, {uid: c, kind: blackhole, input: l}]`;
    const failed = await cluster.until(await cluster.run(copy(inside, out).replace(/]\n$/, lookup)), ({ summary }) => summary.state === "FAILED");
    assert.deepEqual([failed.failure.code, existsSync(out)], ["file-not-allowed", false]);
    await cluster.until(await cluster.run(copy(inside, out)), ({ summary }) => summary.state === "FINISHED");
    assert.equal(readFileSync(out, "utf8"), "a\n1\n");
  });

  it("pages the result of a session, and cancels its query when it is closed", async () => {
    const session = `/v2/sessions/${(await cluster.json("POST", "/v2/sessions", {})).sessionHandle}`;
    const execute = async (statement) => `${session}/operations/${(await cluster.json("POST", `${session}/statements`, { statement })).operationHandle}/result/0`;
    await execute("CREATE VIEW v AS SELECT 1 AS n, MAP['k', ARRAY[1.50]] AS m, CAST(NULL AS STRING) AS s");
    const rows = [];
    for (let uri = await execute("SELECT * FROM v"); uri; ) {
      const page = await cluster.json("GET", uri);
      assert.deepEqual(await cluster.json("GET", uri), page);
      rows.push(...page.results.data);
      uri = page.nextResultUri;
    }
    assert.deepEqual(rows, [{ kind: "INSERT", fields: [1, { k: ["1.50"] }, null] }]);
    assert.match((await cluster.http("GET", await execute("SELECT x FROM v"))).json.errors[0], /line 1.*'x'/);
    await execute("CREATE TABLE g (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '10')");
    const { jobID } = await cluster.json("GET", await execute("SELECT * FROM g"));
    assert.equal((await cluster.http("GET", session, { token: tokens.operator })).status, 404);
    await cluster.json("DELETE", session);
    await cluster.until(jobID, ({ summary }) => summary.state === "CANCELED");
  });

  it("says what a result leaves out, and fails a bounded query that does not allow bad records", async () => {
    writeFileSync(join(files, "payments.json"), '{"n": 10}\nno payment\n{"n": 30}\n');
    const sum = (options = "") => `CREATE TABLE p (n INT) WITH ('connector' = 'filesystem', 'path' = '${files}/payments.json', 'format' = 'json' ${options}); SELECT SUM(n) FROM p`;
    const lastPage = async (uri, isEnough = () => false) => {
      const { json } = await cluster.http("GET", uri);
      return json.nextResultUri && !isEnough(json) ? lastPage(json.nextResultUri, isEnough) : json;
    };
    const ofEditor = async (text) => (await cluster.json("POST", "/api/sql/run", { text })).results.at(-1).result_uri;
    const ofSession = async (statement) => {
      const session = `/v2/sessions/${(await cluster.json("POST", "/v2/sessions", {})).sessionHandle}`;
      return `${session}/operations/${(await cluster.json("POST", `${session}/statements`, { statement })).operationHandle}/result/0`;
    };
    const withBudget = `SET 'dead-letters.budget.share' = '100%'; ${sum()}`;
    const { leftOut, jobID } = await lastPage(await ofEditor(withBudget));
    assert.deepEqual([leftOut.badRecords, leftOut.lateRecords], [1, 0]);
    assert.deepEqual((await cluster.json("GET", `/api/jobs/${jobID}/dead-letters`)).letters.map(({ original }) => original), ["no payment"]);
    cluster.token = tokens.viewer;
    assert.throws(() => cluster.weir("dlq", "list", jobID), /takes the role operator/);
    cluster.token = tokens.admin;

    const endless = sum(", 'source.monitor-interval' = '1 s'");
    for (const start of [ofEditor, ofSession]) {
      const running = await start(endless);
      const page = await lastPage(running, (page) => page.leftOut);
      assert.ok(page.nextResultUri, "an unbounded query goes on");
      assert.match(page.leftOut.reason, /payments.json:2/);
      await cluster.json("DELETE", running.split("/operations/")[0]);
    }
    for (const start of [ofEditor, ofSession]) {
      assert.match((await lastPage(await start(sum()))).errors[0], /met a bad record at .*payments.json:2.*\[bad-record-json\]/);
    }
    for (const lenient of [sum(", 'json.ignore-parse-errors' = 'true'"), withBudget]) {
      assert.equal((await lastPage(await ofSession(lenient))).leftOut.badRecords, 1);
    }
  });

  it("tells a session in rows what its inserts and unbounded queries leave out", async () => {
    writeFileSync(join(files, "tolls.json"), '{"n": 10}\nno toll\n');
    const session = `/v2/sessions/${(await cluster.json("POST", "/v2/sessions", {})).sessionHandle}`;
    const execute = async (statement) => `${session}/operations/${(await cluster.json("POST", `${session}/statements`, { statement })).operationHandle}`;
    const rows = async (operation) => (await cluster.json("GET", `${operation}/result/0`)).results.data.map(({ fields }) => fields);
    const warnings = async () => rows(await execute("-- anything lost?\nshow warnings;\n"));
    const table = (name, option) => `CREATE TABLE ${name} (n INT) WITH ('connector' = 'filesystem', 'path' = '${files}/tolls.json', 'format' = 'json', ${option});`;
    await execute(`${table("once", "'json.ignore-parse-errors' = 'false'")} ${table("endless", "'source.monitor-interval' = '1 s'")}
      CREATE TABLE nowhere (n INT) WITH ('connector' = 'blackhole'); SET 'dead-letters.budget.share' = '100%'`);
    assert.deepEqual(await warnings(), []);
    const leftOut = /^1 bad and 0 late records.*tolls.json:2/;
    for (const statement of ["INSERT INTO nowhere SELECT n FROM once", "SELECT n FROM endless WHERE n < 0"]) {
      const operation = await execute(statement);
      const { jobID } = await cluster.json("GET", `${operation}/result/0`);
      await eventually("it is listed", async () => (await warnings()).some(([id, text]) => id === jobID && leftOut.test(text)));
      await cluster.json("DELETE", `${operation}/close`);
    }
    assert.match((await warnings()).join(), /does not fail the job/);

    const awaited = async (statement, status) => {
      const operation = await execute(`SET 'table.dml-sync' = 'true'; ${statement}`);
      await eventually(`it is ${status}`, async () => (await cluster.json("GET", `${operation}/status`)).status === status);
      return operation;
    };
    const page = await cluster.json("GET", `${await awaited("INSERT INTO nowhere SELECT n FROM once", "FINISHED")}/result/0`);
    assert.deepEqual([page.results.data[0].fields, page.leftOut.badRecords], [[page.jobID], 1]);
    await awaited("RESET 'dead-letters.budget.share'; INSERT INTO nowhere SELECT n FROM once", "ERROR");
    await cluster.json("DELETE", session);
  });

  it("shows what the dead-letter sink of a failed job has written", async () => {
    writeFileSync(join(files, "orders.json"), '{"k": 1}\n' + "wrong\n".repeat(20));
    const failed = await cluster.run(`name: orders
config: {execution.checkpointing.interval: 500 ms}
dead_letters: {kind: append_sink, path: "${files}/letters.jsonl", budget: {share: 1%, then: fail}}
operators:
  - {uid: in, kind: file_source, path: "${files}/orders.json", watch: 1 s, schema: [k INT]}
  - {uid: out, kind: blackhole, input: in}`);
    await cluster.until(failed, ({ summary }) => summary.state === "FAILED");
    await eventually("it is archived", async () => (await cluster.http("GET", `/api/jobs/${failed}/rules`)).status !== 200);
    const { count, places } = await cluster.json("GET", `/api/jobs/${failed}/dead-letters`);
    assert.deepEqual([count, places], [20, [`${files}/letters.jsonl`]]);
  });

  it("answers with the fields of Flink 2.3, and stops a job as its command line does", async () => {
    await cluster.until(job, ({ checkpoints, vertices }) => checkpoints.completed_count > 0 && vertices[0].rates);
    const recorded = JSON.parse(readFileSync(new URL("flink-fields.json", import.meta.url), "utf8"));
    const lacks = (wanted, found, path) => typeof wanted !== "object"
      ? (wanted === found || wanted === "any" ? [] : [`${path}: ${JSON.stringify(found)}`])
      : Object.entries(wanted).flatMap(([name, part]) => lacks(part, found?.[name], `${path}.${name}`));
    const ids = { JOB: job, VERTEX: "1".padStart(32, "0"), WORKER: (await cluster.json("GET", `/api/jobs/${job}`)).vertices[0].subtasks[0].worker };
    for (const [path, wanted] of Object.entries(recorded)) {
      const answer = await cluster.json("GET", `/v1${path.replace(/JOB|VERTEX|WORKER/g, (name) => ids[name])}`);
      // A checkpoint in progress has no path yet.
      answer.history &&= answer.history.filter(({ status }) => status === "COMPLETED");
      assert.deepEqual(lacks(wanted, shape(answer), path), []);
    }
    assert.match((await cluster.http("GET", "/metrics/flink")).text, /^flink_taskmanager_job_task_operator_numRecordsOut\{.*job_name="small".*operator_name="reports",\} [1-9]/m);
    const order = { targetDirectory: files, triggerId: "a".repeat(32) };
    for (let round = 0; round < 2; round++) assert.equal((await cluster.http("POST", `/jobs/${job}/stop`, { body: order })).status, 202);
    const { location } = await eventually("the savepoint", async () => (await cluster.json("GET", `/jobs/${job}/savepoints/${order.triggerId}`)).operation);
    assert.ok(existsSync(location.replace("file://", "")), location);
    await cluster.until(job, ({ summary }) => summary.state === "FINISHED");
    assert.equal((await cluster.json("GET", `/jobs/${job}/execution-result`))["job-execution-result"]["application-status"], "SUCCEEDED");
  });
});

// What a job has processed: the rows of its live sinks, its dead letters, and what its rules have decided.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { may, type Job, type LiveRows, type LiveSink } from "../api";
import { bytes, count, plural, sentence, time } from "../format";
import { Badge, Card, Download, Empty, ErrorCode, Loading, Meter, Problem, Rows, Table, useCaller, useFetch, type Fetched } from "../parts";
import { hasCounts } from "./facts";

/** The rows of a live sink, anew each second. `null` asks for none. */
export function useLiveRows(job: Job, sink: LiveSink, filter: Record<string, string> | null): Fetched<LiveRows> {
  return useFetch<LiveRows>(filter && `/api/jobs/${job.summary.job_id}/live/${sink.operator}?${new URLSearchParams(filter)}`, 1000);
}

export function told({ rows, match_count, missing_subtask_count }: LiveRows): string {
  const missing = missing_subtask_count ? ` · ${plural(missing_subtask_count, "subtask")} not answering` : "";
  return `${rows.length < match_count ? `${count(rows.length)} of ` : ""}${count(match_count)}${missing}`;
}

export const AHEAD = "Live rows may be ahead of the last checkpoint, and go back after a failure.";
export const EMPTIED = "After a rebuild or a rewind, a live table has only the rows that have changed since.";

export function LiveTable({ job, sink }: { job: Job; sink: LiveSink }): JSX.Element {
  const [search, setSearch] = useState("");
  const { data, error } = useLiveRows(job, sink, { search, limit: "200" });
  const isCut = !!data && (data.rows.length < data.match_count || data.missing_subtask_count > 0);
  const aside = (
    <>
      {data && <span class="muted">{told(data)}</span>}
      <input type="search" aria-label="Search by key" placeholder={`Search ${sink.key.join(", ")}`} onInput={(event) => setSearch(event.currentTarget.value)} />
      {data && <Download name={sink.operator} part={isCut ? `these ${plural(data.rows.length, "row")}` : undefined} rows={() => [data.columns, ...data.rows.map((row) => row.values)]} />}
    </>
  );
  return (
    <>
      {error && <Problem>{error}</Problem>}
      <Card title="Newest keys first" aside={aside}>
        {!data ? !error && <Loading /> : data.rows.length === 0
          ? <Empty title={data.missing_subtask_count ? "Waiting for its tasks" : search ? "No key matches" : "No rows yet"} />
          : <Rows label={sink.operator} columns={data.columns} rows={data.rows.map((row) => row.values)} />}
      </Card>
      <p class="muted">{AHEAD} {EMPTIED}</p>
    </>
  );
}

interface Letter { code: string; operator: string; reason: string; source: string | null; original: string | null; failed_at_unix_ms: number | null; is_replayed: boolean }

function Letters({ job }: { job: Job }): JSX.Element {
  const { data, error, reload } = useFetch<{ places: string[]; count: number; is_partial: boolean; letters: Letter[] }>(`/api/jobs/${job.summary.job_id}/dead-letters`);
  const found = data && `${count(data.letters.length)} of ${data.is_partial ? "the first " : ""}${count(data.count)}`;
  return (
    <Card title="Newest dead letters" aside={<><span class="muted">{found}</span><button onClick={reload}>Read again</button></>}>
      {error ? <Empty title="They cannot be read">{sentence(error)}</Empty> : !data ? <Loading /> : data.letters.length === 0 ? (
        <Empty title="None were found">The gateway has looked in <code>{data.places.join(", ")}</code>. New letters take a few seconds, or a checkpoint.</Empty>
      ) : (
        <Table label="Dead letters" columns={["Time", "Operator", "Reason", "Record"]} rows={data.letters.map((letter) => [
          <time>{time(letter.failed_at_unix_ms ?? 0)}</time>,
          letter.operator,
          <>{letter.reason} {letter.is_replayed && <Badge health="GOOD">Replayed</Badge>}</>,
          <details><summary>{letter.source ?? letter.code}</summary><code>{letter.original}</code></details>,
        ])} />
      )}
    </Card>
  );
}

function Untaken({ job }: { job: Job }): JSX.Element {
  const [enabled, size] = ["enabled", "max-bytes"].map((key) => job.config[`dead-letters.keep.${key}`]);
  const fate = /^true$/i.test(enabled) ? `The checkpoint store keeps up to ${bytes(Number(size))} of them.` : "They are not kept.";
  return <div class="notice warning">No sink takes {plural(job.dropped_records, "bad record")} of this job. {fate} Give it <code>dead_letters</code> to keep all.</div>;
}

export function DeadLetters({ job }: { job: Job }): JSX.Element {
  const isOperator = may(useCaller(), "OPERATOR");
  const operators = job.vertices.flatMap((vertex) => vertex.metrics.operators);
  const reasons = operators.flatMap(({ operator, bad_reasons }) => bad_reasons.map((reason) => ({ operator, ...reason })));
  return (
    <>
      {job.dropped_records > 0 && <Untaken job={job} />}
      <Card title="Reasons since the last restart" aside={hasCounts(job) && <span class="muted">{plural(job.bad_records, "bad record")} in all</span>}>
        {reasons.length === 0 ? <Empty title={!hasCounts(job) ? "Unknown while the job's tasks do not run" : job.bad_records > 0 ? "None since then" : "No bad records"} /> : (
          <Table label="Reasons" columns={["Operator", "Code", "Records#", "First example"]} rows={reasons.sort((a, b) => b.count - a.count).map((reason) => [
            reason.operator,
            <ErrorCode code={reason.code} />,
            count(reason.count),
            reason.first_message || <span class="muted">Only operators see records</span>,
          ])} />
        )}
      </Card>
      {isOperator && (job.bad_records > 0 || job.restart_count > 0) && <Letters job={job} />}
    </>
  );
}

interface Version {
  operator: string;
  rule: string;
  version: number;
  mode: string;
  action: string | null;
  condition: string;
  note: string | null;
  state: string;
  records: number;
  fired_records: number;
  failed_records: number;
}

export function Rules({ job }: { job: Job }): JSX.Element {
  const path = job.summary.ended_at_unix_ms ? null : `/api/jobs/${job.summary.job_id}/rules`;
  const { data, error } = useFetch<{ versions: Version[]; warnings: string[] }>(path, 3000);
  if (!path) return <Empty title="The job has ended"><code>weir rules history JOB-FILE</code> shows its rules.</Empty>;
  if (!data) return error ? <Problem>{error}</Problem> : <Loading />;
  const rules = new Map<string, Version[]>();
  for (const one of data.versions) rules.set(`${one.operator}/${one.rule}`, [one, ...(rules.get(`${one.operator}/${one.rule}`) ?? [])]);
  const sum = (versions: Version[], field: "records" | "fired_records"): number =>
    versions.reduce((sum, one) => sum + (one.mode === "shadow" ? 0 : one[field]), 0);
  const most = Math.max(1, ...[...rules.values()].map((versions) => sum(versions, "fired_records")));
  const state = ({ state, mode }: Version): JSX.Element => (
    <Badge health={/REFUSED|OFF/.test(state) ? "BAD" : state === "running" ? "GOOD" : "ENDED"}>{state === "-" || (state === "running" && mode === "shadow") ? mode : state}</Badge>
  );
  return (
    <>
      {[error, ...data.warnings].filter(Boolean).map((text) => <div class="notice warning">{text}</div>)}
      <Card title="Decisions per rule" aside={<span class="muted">Since the rule's last change or the job's restart, without shadows</span>}>
        {rules.size === 0 ? <Empty title="The job has no rules">Add one with <code>weir rules put</code>.</Empty> : (
          <Table label="Decisions per rule" columns={["Rule", "Action", "Decisions", "Events#", "Share#"]} rows={[...rules.values()].map((versions) => [
            <span class="name">{versions[0].rule}</span>,
            (versions.find((one) => one.state === "running" && one.mode !== "shadow") ?? versions[0]).action ?? "–",
            <Meter share={sum(versions, "fired_records") / most}>{count(sum(versions, "fired_records"))}</Meter>,
            count(sum(versions, "records")),
            `${((100 * sum(versions, "fired_records")) / (sum(versions, "records") || 1)).toFixed(2)} %`,
          ])} />
        )}
      </Card>
      <Card title="Versions">
        <Table label="Versions" columns={["Rule", "Version#", "State", "Fires when", "Fired#", "Failed#"]} rows={[...rules.values()].flat().map((one) => [
          <span class="whole">{one.rule}</span>,
          one.version,
          state(one),
          <><code>{one.condition}</code> <span class="muted">{one.note}</span></>,
          // Workers keep no counts of a version that is replaced.
          ...[one.fired_records, one.failed_records].map((sum) => (one.records ? count(sum) : "–")),
        ])} />
      </Card>
    </>
  );
}

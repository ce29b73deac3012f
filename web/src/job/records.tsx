// What a job has processed: the rows of its live sinks, and what its rules have decided.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import type { Job, LiveRows, LiveSink } from "../api";
import { count, plural } from "../format";
import { Badge, Card, Download, Empty, Loading, Meter, Problem, Rows, Table, useFetch, type Fetched } from "../parts";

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

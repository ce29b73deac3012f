// What the workers know of a job: its recent log, and samples of its rows.
import type { JSX } from "preact";
import { useRef, useState } from "preact/hooks";
import type { Edge, Health, Job, Vertex } from "../api";
import { plural, preciseTime } from "../format";
import { Badge, Card, Download, Empty, Loading, Problem, Rows, useFetch } from "../parts";

interface Log { lines: { at_unix_ms: number; level: string; source: string; text: string }[]; is_truncated: boolean; missing_workers: string[] }
interface Output { operator: string; output: string; columns: { name: string }[]; rows: { subtask_index: number; change: string; values: (string | null)[] }[] }

const LEVELS = { "": "Everything", ERROR: "Errors", WARN: "Warnings and errors", INFO: "Without printed output", OUTPUT: "Printed output" };
const HEALTHS: Record<string, Health> = { ERROR: "BAD", WARN: "WARNING" };
const SAMPLE_WAIT_S = 10;

function Missing({ workers = [] }: { workers?: string[] }): JSX.Element {
  return <>{workers.length > 0 && <div class="notice warning">This lacks the part of {plural(workers.length, "worker")} that did not answer: {workers.join(", ")}</div>}</>;
}

export function Logs({ job }: { job: Job }): JSX.Element {
  const [[level, setLevel], [search, setSearch], [follows, setFollows]] = [useState(""), useState(""), useState(true)];
  const typing = useRef(0);
  // Each search reads the log of every worker.
  const type = (text: string): void => {
    clearTimeout(typing.current);
    typing.current = setTimeout(() => setSearch(text), 300);
  };
  const filter = new URLSearchParams({ search, ...(level && { level }) });
  const { data, error } = useFetch<Log>(`/api/jobs/${job.summary.job_id}/logs?${filter}`, follows ? 2000 : undefined);
  const aside = (
    <>
      {data?.is_truncated && <span class="muted">Older lines are left out</span>}
      <label class="check"><input type="checkbox" checked={follows} onChange={() => setFollows(!follows)} /> Follow</label>
      <select aria-label="Level" onChange={(event) => setLevel(event.currentTarget.value)}>
        {Object.entries(LEVELS).map(([value, label]) => <option value={value}>{label}</option>)}
      </select>
      <input type="search" aria-label="Search the log" placeholder="Search" onInput={(event) => type(event.currentTarget.value)} />
    </>
  );
  return (
    <>
      {error && <Problem>{error}</Problem>}
      <Missing workers={data?.missing_workers} />
      <Card title="Recent log, newest first" aside={aside}>
        {!data ? !error && <Loading /> : data.lines.length === 0 ? <Empty title={level || search ? "No line matches" : "No recent lines"} /> : (
          <ol class="timeline log" aria-label="Log">
            {[...data.lines].reverse().map((line) => (
              <li>
                <time>{preciseTime(line.at_unix_ms)}</time>
                <span title={line.source}><Badge health={HEALTHS[line.level] ?? "ENDED"}>{line.level}</Badge> <span class="muted">{line.source.slice(0, 11)}</span></span>
                <code>{line.text}</code>
              </li>
            ))}
          </ol>
        )}
      </Card>
    </>
  );
}

/** A place of a job, as the query that asks for its rows. It is also the last part of the page's address. */
export const placeOfEdge = (edge: Edge): string => `vertex_id=${edge.source_vertex_id}&target_vertex_id=${edge.target_vertex_id}`;
export const placeOf = ({ vertex_id }: Vertex, operator: string): string => `${new URLSearchParams({ vertex_id: `${vertex_id}`, operator })}`;

function places({ vertices, edges }: Job): Map<string, string> {
  const first = (id: number): string | undefined => vertices.find(({ vertex_id }) => vertex_id === id)?.metrics.operators[0]?.operator;
  return new Map(vertices.flatMap((vertex) => [
    ...vertex.metrics.operators.flatMap(({ operator, kind, late_records }, at) => [
      [placeOf(vertex, operator), `${vertex.roles[at] === "sink" ? "Into" : "Out of"} ${operator} (${kind})`],
      ...(late_records ? [[`${placeOf(vertex, operator)}&output=late`, `Late at ${operator}`]] : []),
    ]),
    ...edges.filter((edge) => edge.source_vertex_id === vertex.vertex_id)
      .map((edge) => [placeOfEdge(edge), `Edge to ${first(edge.target_vertex_id)} (${edge.partitioning.toLowerCase()})`]),
  ] as [string, string][]));
}

function Sampled({ path }: { path: string }): JSX.Element {
  const { data, error } = useFetch<{ outputs: Output[]; missing_workers: string[] }>(path);
  if (!data) return error ? <Problem>{error}</Problem> : <p class="empty" role="status">Waiting for the next rows…</p>;
  const table = ({ operator, output, ...sample }: Output): JSX.Element => {
    const columns = ["Change", "Subtask", ...sample.columns.map(({ name }) => name)];
    const rows = sample.rows.map((row) => [row.change, `${row.subtask_index}`, ...row.values]);
    const name = output === "main" ? operator : `${operator}.${output}`;
    return (
      <Card title={`${plural(rows.length, "row")} of ${name}`} aside={<Download name={name} rows={() => [columns, ...rows]} />}>
        <Rows label={`Rows of ${name}`} columns={columns} rows={rows} />
      </Card>
    );
  };
  return (
    <>
      <Missing workers={data.missing_workers} />
      {data.outputs.length ? data.outputs.map(table) : <Empty title={`No row has passed here within ${SAMPLE_WAIT_S} s`} />}
    </>
  );
}

export function RowSample({ job, home, place }: { job: Job; home: string; place?: string }): JSX.Element {
  const [round, setRound] = useState(0);
  if (job.summary.ended_at_unix_ms) return <Empty title="The job does not run">Rows can be sampled only while it does.</Empty>;
  const all = places(job);
  const shown = place && all.has(place) ? place : [...all.keys()][0];
  return (
    <>
      <div class="title">
        <select aria-label="Place" value={shown} onChange={(event) => (location.hash = `${home}/rows/${event.currentTarget.value}`)}>
          {[...all].map(([value, label]) => <option value={value}>{label}</option>)}
        </select>
        <button onClick={() => setRound(round + 1)}>Sample again</button>
        <span class="muted">A copy of the next rows that pass this place.</span>
      </div>
      <Sampled key={`${shown} ${round}`} path={`/api/jobs/${job.summary.job_id}/rows?${shown}&limit=50&wait_ms=${SAMPLE_WAIT_S * 1000}`} />
    </>
  );
}

// The result of a query: fetches its pages, and applies their changes to a table. The query ends when nobody looks.
import type { JSX } from "preact";
import { useEffect, useMemo, useState } from "preact/hooks";
import { request, type Job, type Refusal, type StatementResult } from "../api";
import { count, plural } from "../format";
import { hasKind } from "../job/facts";
import { usePage } from "../paging";
import { Badge, Card, Download, Empty, Problem, Rows, Said, useFetch } from "../parts";

/** With more rows the query is stopped, so that the first rows of a result are never the ones that are missing. */
const ROWS_MAX = 100_000;
const SHOW_EVERY_MS = 250;
const RETRY_MS = 500;

type Fields = (string | null)[];
interface LeftOut { lateRecords: number; badRecords: number; reason: string }
interface Page { nextResultUri?: string; leftOut?: LeftOut; results?: { data: { kind: string; fields: Fields }[] } }

/** The rows of a changelog, in the order in which they came. An updated row keeps its place. */
class ResultTable {
  readonly rows = new Map<number, Fields>();
  private readonly places = new Map<string, number[]>();
  private added = 0;
  /** The place of the row that was just retracted, if a new one is to follow. */
  private replaced: number | undefined;

  apply(kind: string, fields: Fields): void {
    const isAddition = kind === "INSERT" || kind === "UPDATE_AFTER";
    const replaced = this.replaced;
    this.replaced = undefined;
    if (replaced !== undefined && kind !== "UPDATE_AFTER") this.rows.delete(replaced);
    if (!isAddition) {
      const place = this.forget(fields);
      if (kind === "UPDATE_BEFORE") this.replaced = place;
      else if (place !== undefined) this.rows.delete(place);
      return;
    }
    const place = (kind === "UPDATE_AFTER" ? replaced : undefined) ?? this.added++;
    const text = JSON.stringify(fields);
    this.rows.set(place, fields);
    this.places.set(text, this.places.get(text) ?? []).get(text)!.push(place);
  }

  /** Returns the place that the row has had. */
  private forget(fields: Fields): number | undefined {
    const text = JSON.stringify(fields);
    const places = this.places.get(text) ?? [];
    const place = places.pop();
    if (places.length === 0) this.places.delete(text);
    return place;
  }

  list(): Fields[] {
    return [...this.rows].filter(([place]) => place !== this.replaced).map(([, row]) => row);
  }
}

function Incomplete({ leftOut: { lateRecords, badRecords, reason }, query }: { leftOut: LeftOut; query: StatementResult }): JSX.Element {
  const counts = [badRecords && plural(badRecords, "bad record"), lateRecords && plural(lateRecords, "late record")].filter(Boolean);
  return (
    <div class="notice warning" role="status">
      This result leaves out {counts.join(" and ")}. {reason && `Most often ${reason}. `}
      {badRecords > 0 && <a href={`#/jobs/${query.job_id}/dead-letters`} target="_blank">Show the dead letters</a>}
    </div>
  );
}

type State = "Running" | "Complete" | "Stopped" | "Cut" | Error;
interface Reading { rows: Fields[]; state: State; leftOut?: LeftOut; isDisconnected: boolean; stop(): void }

function useResult(query: StatementResult): Reading {
  const [rows, setRows] = useState<Fields[]>([]);
  const [state, setState] = useState<State>("Running");
  const [leftOut, setLeftOut] = useState<LeftOut>();
  const [isDisconnected, setDisconnected] = useState(false);
  const isRunning = state === "Running";
  useEffect(() => {
    if (!isRunning) return;
    const table = new ResultTable();
    let isWanted = true;
    const show = (): void => setRows(table.list());
    const read = async (): Promise<State> => {
      for (let uri = query.result_uri?.replace("=PLAIN_TEXT", "=TEXT_OR_NULL"); uri && isWanted; ) {
        // A page can be fetched again, so a query outlives a change of the leader and a cut of the network.
        const page: Page | null = await request<Page>("GET", uri).catch((refusal: Refusal) => (refusal.isUnanswered ? null : Promise.reject(refusal)));
        setDisconnected(!page);
        if (!page) {
          await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
          continue;
        }
        for (const { kind, fields } of page.results?.data ?? []) {
          if (kind === "INSERT" && table.rows.size >= ROWS_MAX) return "Cut";
          table.apply(kind, fields);
        }
        const told = page.leftOut;
        // Each page repeats it, and need not draw the table again.
        if (told) setLeftOut((known) => (JSON.stringify(known) === JSON.stringify(told) ? known : told));
        uri = page.nextResultUri;
      }
      return "Complete";
    };
    const close = (): void => void request("DELETE", query.result_uri!.split("/operations/")[0]).catch(() => {});
    const timer = setInterval(show, SHOW_EVERY_MS);
    void read().catch((error: Error) => error).then((end) => isWanted && setState(end)).finally(show);
    addEventListener("pagehide", close);
    return () => {
      isWanted = false;
      clearInterval(timer);
      removeEventListener("pagehide", close);
      close();
    };
  }, [isRunning]);
  return { rows, state, leftOut, isDisconnected: isRunning && isDisconnected, stop: () => setState("Stopped") };
}

/** `order` is the number of a column from 1, negative for descending, or 0 for the order in which the rows came. */
function sorted(rows: Fields[], order: number): Fields[] {
  if (order === 0) return rows;
  const at = Math.abs(order) - 1;
  const isNumeric = rows.every((row) => !Number.isNaN(Number(row[at])));
  const compare = (a: string | null, b: string | null): number => {
    if (a === null || b === null) return Number(a !== null) - Number(b !== null);
    return isNumeric ? Number(a) - Number(b) : Number(a > b) - Number(a < b);
  };
  return [...rows].sort((a, b) => Math.sign(order) * compare(a[at], b[at]));
}

function Unordered({ columns, order, choose }: { columns: string[]; order: number; choose(order: number): void }): JSX.Element {
  return (
    <div class="notice">
      The rows of a ranking that updates do not arrive in the order of its <code>ORDER BY</code>.{" "}
      <select aria-label="Sort by" value={order} onChange={(event) => choose(Number(event.currentTarget.value))}>
        <option value={0}>Not sorted</option>
        {columns.map((name, at) => <><option value={at + 1}>{name}, ascending</option><option value={-at - 1}>{name}, descending</option></>)}
      </select>
    </div>
  );
}

export function QueryResult({ query }: { query: StatementResult }): JSX.Element {
  const { rows: unsorted, state, leftOut, isDisconnected, stop } = useResult(query);
  const isRunning = state === "Running";
  const job = useFetch<Job>(`/api/jobs/${query.job_id}`, isRunning ? 1000 : undefined).data;
  const comesAtEnd = !!job && hasKind(job, "final_rows");
  const isRanking = !!job && hasKind(job, "top_n") && !comesAtEnd;
  const [order, setOrder] = useState(0);
  const rows = useMemo(() => sorted(unsorted, order), [unsorted, order]);
  const [shown, pager] = usePage(rows, state !== "Complete" && !comesAtEnd && !isRanking);
  const trouble = isRunning && job && ["WARNING", "BAD"].includes(job.vitals.health) ? job.vitals : null;
  const waits = isRunning && (!job || (job.summary.state !== "RUNNING" && !job.summary.ended_at_unix_ms));
  const isIncomplete = state === "Cut" || (state === "Complete" && !!leftOut);
  const aside = (
    <>
      <span class="muted">{plural(rows.length, "row")}</span>
      <Badge health={state instanceof Error ? "BAD" : (trouble?.health ?? (leftOut || isIncomplete ? "WARNING" : isRunning && !waits ? "GOOD" : "ENDED"))}>
        {state instanceof Error ? "Failed" : isIncomplete ? "Incomplete" : waits ? "Waiting" : state}
      </Badge>
      <a href={`#/jobs/${query.job_id}`} target="_blank">Open its job</a>
      <Download name="result" part={state === "Cut" ? `the first ${count(rows.length)}` : undefined} rows={() => [query.columns, ...rows]} />
      {isRunning && <button onClick={stop}>Stop</button>}
    </>
  );
  const progress = isRunning && !waits && comesAtEnd && `The result comes when all input is read. Read so far: ${plural(job.source_records, "record")}.`;
  return (
    <>
      {state instanceof Error && <Problem>{state.message}</Problem>}
      {state === "Cut" && (
        <div class="notice warning" role="status">The query was stopped after its first {count(ROWS_MAX)} rows. To get all rows, insert them into a table.</div>
      )}
      {isDisconnected && <div class="notice warning" role="status">No rows arrive, because the cluster does not answer. Trying again…</div>}
      {trouble && <div class={`notice ${trouble.health.toLowerCase()}`} role="status"><Said text={trouble.diagnosis} />.</div>}
      {leftOut && <Incomplete leftOut={leftOut} query={query} />}
      {isRanking && <Unordered columns={query.columns} order={order} choose={setOrder} />}
      <Card title="Result" aside={aside}>
        {rows.length ? <Rows label="Result" columns={query.columns} rows={shown} /> : (
          <Empty title={waits ? "The query does not run yet" : isRunning ? "Waiting for rows…" : "No rows"}>{progress}</Empty>
        )}
        {pager}
      </Card>
    </>
  );
}

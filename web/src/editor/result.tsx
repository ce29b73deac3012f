// The result of a query: fetches its pages, and applies their changes to a table. The query ends when nobody looks.
import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { request, type Job, type Refusal, type StatementResult } from "../api";
import { count, plural } from "../format";
import { Badge, Card, Download, Empty, Problem, Rows, Said, useFetch } from "../parts";

const [ROWS_KEPT, ROWS_SHOWN] = [10_000, 200];
const SHOW_EVERY_MS = 250;

type Fields = (string | null)[];
interface LeftOut { lateRecords: number; badRecords: number; reason: string }
interface Page { nextResultUri?: string; leftOut?: LeftOut; results?: { data: { kind: string; fields: Fields }[] } }

/** The rows of a changelog, in the order in which they came. An updated row keeps its place. */
class ResultTable {
  readonly rows = new Map<number, Fields>();
  droppedCount = 0;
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
      const place = this.forget(fields, (places) => places.pop());
      if (kind === "UPDATE_BEFORE") this.replaced = place;
      else if (place !== undefined) this.rows.delete(place);
      return;
    }
    const place = (kind === "UPDATE_AFTER" ? replaced : undefined) ?? this.added++;
    const text = JSON.stringify(fields);
    this.rows.set(place, fields);
    this.places.set(text, this.places.get(text) ?? []).get(text)!.push(place);
    if (this.rows.size <= ROWS_KEPT) return;
    const [oldest, row] = this.rows.entries().next().value!;
    this.forget(row, (places) => places.splice(places.indexOf(oldest), 1)[0]);
    this.rows.delete(oldest);
    this.droppedCount++;
  }

  private forget(fields: Fields, take: (places: number[]) => number | undefined): number | undefined {
    const text = JSON.stringify(fields);
    const places = this.places.get(text) ?? [];
    const place = take(places);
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

export function QueryResult({ query }: { query: StatementResult }): JSX.Element {
  const [shown, setShown] = useState<{ rows: Fields[]; droppedCount: number }>({ rows: [], droppedCount: 0 });
  const [state, setState] = useState<"Running" | "Complete" | "Stopped" | Error>("Running");
  const [leftOut, setLeftOut] = useState<LeftOut>();
  const isRunning = state === "Running";
  useEffect(() => {
    if (!isRunning) return;
    const table = new ResultTable();
    let isWanted = true;
    const show = (): void => setShown({ rows: table.list(), droppedCount: table.droppedCount });
    const read = async (): Promise<void> => {
      for (let uri = query.result_uri?.replace("=PLAIN_TEXT", "=TEXT_OR_NULL"); uri && isWanted; ) {
        // A page can be fetched again, so a query outlives a change of the leader.
        const page: Page = await request<Page>("GET", uri).catch(async (refusal: Refusal) => {
          if (refusal.status !== 503) throw refusal;
          await new Promise((resolve) => setTimeout(resolve, 500));
          return { nextResultUri: uri };
        });
        for (const { kind, fields } of page.results?.data ?? []) table.apply(kind, fields);
        const told = page.leftOut;
        // Each page repeats it, and need not draw the table again.
        if (told) setLeftOut((known) => (JSON.stringify(known) === JSON.stringify(told) ? known : told));
        uri = page.nextResultUri;
      }
    };
    const close = (): void => void request("DELETE", query.result_uri!.split("/operations/")[0]).catch(() => {});
    const timer = setInterval(show, SHOW_EVERY_MS);
    read().then(() => isWanted && setState("Complete"), (error: Error) => isWanted && setState(error)).finally(show);
    addEventListener("pagehide", close);
    return () => {
      isWanted = false;
      clearInterval(timer);
      removeEventListener("pagehide", close);
      close();
    };
  }, [isRunning]);
  const job = useFetch<Job>(isRunning ? `/api/jobs/${query.job_id}` : null, 1000).data;
  const trouble = isRunning && job && ["WARNING", "BAD"].includes(job.vitals.health) ? job.vitals : null;
  const waits = isRunning && (!job || (job.summary.state !== "RUNNING" && !job.summary.ended_at_unix_ms));
  const { rows, droppedCount } = shown;
  const told = `${rows.length > ROWS_SHOWN ? `The last ${ROWS_SHOWN} of ` : ""}${plural(rows.length, "row")}${droppedCount ? `; ${count(droppedCount)} older ones are not kept` : ""}`;
  const aside = (
    <>
      <span class="muted">{told}</span>
      <Badge health={state instanceof Error ? "BAD" : (trouble?.health ?? (leftOut ? "WARNING" : isRunning && !waits ? "GOOD" : "ENDED"))}>
        {state instanceof Error ? "Failed" : leftOut && state === "Complete" ? "Incomplete" : waits ? "Waiting" : state}
      </Badge>
      <a href={`#/jobs/${query.job_id}`} target="_blank">Open its job</a>
      <Download name="result" rows={() => [query.columns, ...rows]} />
      {isRunning && <button onClick={() => setState("Stopped")}>Stop</button>}
    </>
  );
  return (
    <>
      {state instanceof Error && <Problem>{state.message}</Problem>}
      {trouble && <div class={`notice ${trouble.health.toLowerCase()}`} role="status"><Said text={trouble.diagnosis} />.</div>}
      {leftOut && <Incomplete leftOut={leftOut} query={query} />}
      <Card title="Result" aside={aside}>
        {rows.length ? <Rows label="Result" columns={query.columns} rows={rows.slice(-ROWS_SHOWN)} /> : <Empty title={waits ? "The query does not run yet" : isRunning ? "Waiting for rows…" : "No rows"} />}
      </Card>
    </>
  );
}

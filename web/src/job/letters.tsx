// The bad records and late rows of a job: their counts by reason, and the letters themselves.
import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { may, request, type Job } from "../api";
import { bytes, count, plural, sentence, time } from "../format";
import { Pager } from "../paging";
import { Badge, Card, Empty, ErrorCode, Loading, Problem, save, Table, useCaller, useFetch } from "../parts";
import { hasCounts } from "./facts";

/** For each request the gateway reads all letters, so a search waits for a pause in typing. */
const TYPING_PAUSE_MS = 400;
const SHOWN_CHARS_MAX = 4000;
const DOWNLOAD_PAGE_SIZE = "10000";

interface Letter {
  job_id: string | null;
  code: string;
  operator: string;
  reason: string;
  source: string | null;
  original: string | null;
  event_time_unix_ms: number | null;
  failed_at_unix_ms: number | null;
  is_replayed: boolean;
}
interface LetterPage {
  places: string[];
  count: number;
  codes: Record<string, number>;
  is_partial: boolean;
  unread_runs: Record<string, string>;
  letters: Letter[];
  next: string | null;
}

const shortened = (text: string): string => (text.length > SHOWN_CHARS_MAX ? `${text.slice(0, SHOWN_CHARS_MAX)}… (the download has the rest)` : text);

/** Fetches all pages of `path`, and saves them as JSON lines. */
function DownloadAll({ name, path }: { name: string; path: string }): JSX.Element {
  const [state, setState] = useState<"idle" | "busy" | Error>("idle");
  const download = async (): Promise<void> => {
    const lines: string[] = [];
    const unread = new Set<string>();
    for (let after: string | null = ""; after !== null; ) {
      const page: LetterPage = await request<LetterPage>("GET", `${path}&${new URLSearchParams({ after, limit: DOWNLOAD_PAGE_SIZE })}`);
      if (page.is_partial) throw new Error("the gateway cannot read all letters within ten seconds: use `weir dlq`");
      lines.push(...page.letters.map((letter) => `${JSON.stringify(letter)}\n`));
      for (const id of Object.keys(page.unread_runs)) unread.add(id.slice(0, 8));
      after = page.next;
    }
    save(name, "jsonl", lines.join(""));
    if (unread.size > 0) throw new Error(`the download lacks the kept letters of these runs: ${[...unread].join(", ")}`);
  };
  const start = (): void => {
    setState("busy");
    download().then(() => setState("idle"), setState);
  };
  return (
    <>
      <button disabled={state === "busy"} onClick={start}>{state === "busy" ? "Downloading…" : "Download all"}</button>
      {state instanceof Error && <Problem>{state.message}</Problem>}
    </>
  );
}

function cells(letter: Letter): JSX.Element[] {
  return [
    <time>{time(letter.failed_at_unix_ms ?? 0)}</time>,
    letter.job_id ? <a href={`#/jobs/${letter.job_id}`}><code class="whole">{letter.job_id.slice(0, 8)}</code></a> : <>–</>,
    <>{letter.operator}</>,
    <>
      {shortened(letter.reason)} {letter.is_replayed && <Badge health="GOOD">Replayed</Badge>}
      {letter.event_time_unix_ms !== null && <div class="muted">Event time <time>{time(letter.event_time_unix_ms)}</time></div>}
    </>,
    <details><summary>{letter.source ?? letter.code}</summary><code>{shortened(letter.original ?? "")}</code></details>,
  ];
}

function Letters({ job: { summary }, isNamed }: { job: Job; isNamed: boolean }): JSX.Element {
  const [filter, setFilter] = useState({ code: "", search: "" });
  const [typed, setTyped] = useState("");
  // Where each page after the first begins, up to the one that is shown.
  const [trail, setTrail] = useState<{ after: string; start: number }[]>([]);
  const narrow = (change: Partial<typeof filter>): void => {
    setFilter((before) => ({ ...before, ...change }));
    setTrail([]);
  };
  useEffect(() => {
    const timer = setTimeout(() => typed !== filter.search && narrow({ search: typed }), TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [typed]);
  const path = `/api/jobs/${summary.job_id}/dead-letters?${new URLSearchParams({ ...filter, all_runs: `${isNamed}` })}`;
  const { after, start } = trail.at(-1) ?? { after: "", start: 0 };
  const { data, error, isStale, reload } = useFetch<LetterPage>(`${path}&${new URLSearchParams({ after })}`);
  const unread = Object.entries(data?.unread_runs ?? {});
  const aside = (
    <>
      {data && !isStale && !error && <span class="muted">{(data.is_partial || unread.length > 0) && "At least "}{plural(data.count, "letter")}</span>}
      <select aria-label="Code" value={filter.code} onChange={(event) => narrow({ code: event.currentTarget.value })}>
        <option value="">All codes</option>
        {Object.entries(data?.codes ?? {}).map(([code, sum]) => <option value={code}>{code} ({count(sum)})</option>)}
      </select>
      <input type="search" aria-label="Search letters" placeholder="Search" onInput={(event) => setTyped(event.currentTarget.value)} />
      <button onClick={reload}>Read again</button>
      <DownloadAll name={`${summary.name}-letters`} path={path} />
    </>
  );
  const content = (): JSX.Element => {
    if (error && !isStale) return <Empty title="They cannot be read">{sentence(error)}</Empty>;
    if (!data || isStale) return <Loading />;
    const { letters, next, places } = data;
    const older = (): void => void (next && setTrail([...trail, { after: next, start: start + letters.length }]));
    if (letters.length === 0) {
      return <Empty title="None were found">The gateway has looked in <code>{places.join(", ")}</code>. New letters take a few seconds, or a checkpoint.</Empty>;
    }
    return (
      <>
        <Pager start={start} length={letters.length} total={next ? data.count : start + letters.length} first={() => setTrail([])} previous={() => setTrail(trail.slice(0, -1))} next={older} />
        <Table label="Dead letters" columns={["Time", "Run", "Operator", "Reason", "Record"]} rows={letters.map(cells)} />
      </>
    );
  };
  return (
    <>
      {data?.is_partial && <div class="notice warning">Reading was given up after ten seconds, so letters are missing here. <code>weir dlq list</code> reads all.</div>}
      {unread.map(([id, reason]) => <div class="notice warning">The kept letters of <a href={`#/jobs/${id}`}>run {id.slice(0, 8)}</a> are missing here: {reason}</div>)}
      <Card title={`Letters and late rows of ${isNamed ? "all runs" : "this run"}`} aside={aside}>{content()}</Card>
    </>
  );
}

function Untaken({ job }: { job: Job }): JSX.Element {
  const [enabled, size] = ["enabled", "max-bytes"].map((key) => job.config[`dead-letters.keep.${key}`]);
  const fate = /^true$/i.test(enabled) ? `The checkpoint store keeps up to ${bytes(Number(size))} of them.` : "They are not kept.";
  return <div class="notice warning">No sink takes {plural(job.dropped_records, "bad record")} of this job. {fate} Give it <code>dead_letters</code> to keep all.</div>;
}

export function DeadLetters({ job, isNamed }: { job: Job; isNamed: boolean }): JSX.Element {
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
      {isOperator && <Letters job={job} isNamed={isNamed} />}
    </>
  );
}

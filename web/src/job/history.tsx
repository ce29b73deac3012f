// What a job has been through: its checkpoints, and the timeline of its failures and recoveries.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import type { Checkpoint, Health, Job, JobEvent, Summary } from "../api";
import { bytes, count, duration, preciseTime, sentence, time } from "../format";
import { usePage } from "../paging";
import { Badge, Card, Download, Empty, Figures, Table, useFetch } from "../parts";
import { understatedPauses } from "./facts";
import { useRuns } from "./runs";

const RUNS_PAUSE_MS = 5000;
const PHASES = [
  ["start_delay_us", "Barrier under way"],
  ["alignment_us", "Alignment"],
  ["freeze_us", "Freeze"],
  ["write_us", "Write"],
  ["upload_us", "Upload"],
  ["commit_us", "Commit"],
] as const;

const total = (checkpoint: Checkpoint): number => PHASES.reduce((sum, [field]) => sum + checkpoint[field], 0);

function Phases({ checkpoint, longest }: { checkpoint: Checkpoint; longest: number }): JSX.Element {
  const told = PHASES.map(([field, label]) => `${label} ${duration(checkpoint[field] / 1000)}`).join(", ");
  return (
    <span class="phases" role="img" aria-label={told} title={told}>
      {PHASES.map(([field], at) => <span class={`phase-${at}`} style={{ width: `${(100 * checkpoint[field]) / longest}%` }} />)}
    </span>
  );
}

export function Checkpoints({ job, home }: { job: Job; home: string }): JSX.Element {
  const { latest = [], completed_count = 0, failed_count = 0 } = job.checkpoints ?? {};
  const longest = Math.max(1, ...latest.map(total));
  const newest = latest.find(({ status }) => status === "COMPLETED");
  const slowest = (one: Checkpoint): string => [...PHASES].sort(([a], [b]) => one[b] - one[a])[0][1];
  const legend = <span class="legend">{PHASES.map(([, label], at) => <span><i class={`phase-${at}`} />{label}</span>)}</span>;
  return (
    <>
      <Figures all={[
        ["Completed", count(completed_count)],
        ["Failed", count(failed_count)],
        ["Interval", job.config["execution.checkpointing.interval"] ?? "–"],
        ["Size", newest ? bytes(newest.bytes) : "–"],
      ]} />
      {newest && <p class="muted path">Newest: <code>{newest.path}</code></p>}
      <Card title="Last checkpoints" aside={legend}>
        {latest.length === 0 ? <Empty title="The job has taken no checkpoint" /> : (
          <Table label="Checkpoints" columns={["Checkpoint", "Status", "Triggered", "Duration#", "Where the time went", "Longest phase", "Size#", "New#"]} rows={latest.map((one) => [
            <a href={`${home}/state/${one.checkpoint_id}`}>{one.checkpoint_id}{one.is_savepoint && " (savepoint)"}</a>,
            <Badge health={one.status === "COMPLETED" ? "GOOD" : one.status === "FAILED" ? "BAD" : "ENDED"}>{one.status.replace("_", " ")}</Badge>,
            <time>{time(one.triggered_at_unix_ms)}</time>,
            duration(one.duration_us / 1000),
            one.failure ? sentence(one.failure) : <Phases checkpoint={one} longest={longest} />,
            total(one) ? slowest(one) : "–",
            bytes(one.bytes),
            bytes(one.new_bytes),
          ])} />
        )}
      </Card>
    </>
  );
}

function tone(kind: string): Health {
  if (/fail|lost|crash|gives-up|spent/.test(kind)) return "BAD";
  if (/restart|waiting|refused|delayed|not-|unknown|aside|off|warning/.test(kind)) return "WARNING";
  return /running|resumed|restored|finished|back|kept|adopted|savepoint/.test(kind) ? "GOOD" : "ENDED";
}

const UNDERSTATED = "counted from the start of the new leader; the whole pause is not known, and may be much longer";

/** The events of a run, newest first. */
function eventsOf({ summary: { job_id }, timeline }: Job): (JobEvent & { job_id: string })[] {
  const { events = [] } = timeline ?? {};
  const understated = understatedPauses(events);
  return events.map((event) => ({ ...event, job_id, text: understated.includes(event) ? `${event.text} (${UNDERSTATED})` : event.text })).reverse();
}

/** That of a named job has the events of all runs with its name. */
export function Timeline({ job, isNamed }: { job: Job; isNamed: boolean }): JSX.Element {
  const { job_id: id, name } = job.summary;
  const [search, setSearch] = useState("");
  const listed = useFetch<{ jobs: { summary: Summary }[] }>(isNamed ? "/api/jobs" : null, RUNS_PAUSE_MS);
  const others = useRuns(listed.data?.jobs.map(({ summary }) => summary).filter((run) => run.name === name && run.job_id !== id) ?? []);
  const runs = [job, ...others.runs];
  const events = runs.flatMap(eventsOf).sort((a, b) => b.at_unix_ms - a.at_unix_ms);
  const found = events.filter(({ kind, text, job_id }) => `${kind} ${kind.replaceAll("-", " ")} ${text} ${job_id}`.toLowerCase().includes(search.toLowerCase()));
  const [shown, pager] = usePage(found);
  const forgottenCount = runs.reduce((sum, { timeline }) => sum + (timeline?.forgotten_count ?? 0), 0);
  const rows = (): string[][] => [["time", "run", "event", "text"], ...found.map((event) => [preciseTime(event.at_unix_ms), event.job_id, event.kind, event.text])];
  const aside = (
    <>
      {forgottenCount > 0 && <span class="muted">{count(forgottenCount)} older ones are forgotten</span>}
      <input type="search" aria-label="Search events" placeholder="Search" onInput={(event) => setSearch(event.currentTarget.value)} />
      {others.isLoading || (isNamed && listed.isStale) ? <span class="muted" role="status">Reading other runs…</span> : <Download name={`${name}-events`} rows={rows} />}
    </>
  );
  return (
    <>
      {(listed.error || others.missingCount > 0) && <div class="notice warning">Other runs cannot be read, so their events may be missing.</div>}
      <Card title="Events, newest first" aside={aside}>
        {search && found.length === 0 && <Empty title="No event matches" />}
        <ol class="timeline">
          {shown.map((event) => (
            <li key={`${event.job_id} ${event.number}`}>
              <time>{preciseTime(event.at_unix_ms)}</time>
              <span><Badge health={tone(event.kind)}>{event.kind.replaceAll("-", " ")}</Badge></span>
              <span>{runs.length > 1 && <a href={`#/jobs/${event.job_id}`}><code class="whole">{event.job_id.slice(0, 8)}</code></a>} {event.text}</span>
            </li>
          ))}
        </ol>
        {pager}
      </Card>
    </>
  );
}

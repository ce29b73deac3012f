// What a job has been through: its checkpoints, and the timeline of its failures and recoveries.
import type { JSX } from "preact";
import type { Checkpoint, Health, Job } from "../api";
import { bytes, count, duration, preciseTime, sentence, time } from "../format";
import { Badge, Card, Empty, Figures, Table } from "../parts";
import { understatedPauses } from "./facts";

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

export function Timeline({ job }: { job: Job }): JSX.Element {
  const { events = [], forgotten_count = 0 } = job.timeline ?? {};
  const understated = understatedPauses(events);
  return (
    <Card title="Events, newest first" aside={forgotten_count > 0 && <span class="muted">{count(forgotten_count)} older ones are forgotten</span>}>
      <ol class="timeline">
        {[...events].reverse().map((event) => (
          <li key={event.number}>
            <time>{preciseTime(event.at_unix_ms)}</time>
            <span><Badge health={tone(event.kind)}>{event.kind.replaceAll("-", " ")}</Badge></span>
            <span>{event.text}{understated.includes(event) && ` (${UNDERSTATED})`}</span>
          </li>
        ))}
      </ol>
    </Card>
  );
}

// All jobs: are they healthy, how far behind are they, and why.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { may, NAMED_JOBS, type NamedJob, type Run, type Update } from "./api";
import { count, duration, plural, rate } from "./format";
import { GRAVEST_FIRST, inCluster, statusOf, statusOfRun, type Status } from "./named/status";
import { Badge, Card, Confined, Empty, Figures, Loading, Said, Table, useCaller, useFetch, useTitle } from "./parts";

/** A named job with its last run, or a run by itself. */
interface Entry extends Status { name: string; isActive: boolean; named?: NamedJob; run?: Run }

function entries(runs: Run[], allNamed: NamedJob[]): Entry[] {
  const rest = new Map(runs.map((run) => [run.summary.job_id, run]));
  const ofNamed = allNamed.map((named) => {
    const run = rest.get(named.job_id);
    rest.delete(named.job_id);
    return { ...statusOf(named, run), name: named.name, isActive: !["FINISHED", "DELETED"].includes(named.phase), named, run };
  });
  return [...ofNamed, ...[...rest.values()].map((run) => ({ ...statusOfRun(run), name: run.summary.name, isActive: !run.summary.ended_at_unix_ms, run }))];
}

function begin({ name, named, run, health, state, diagnosis }: Entry): JSX.Element[] {
  return [
    <>
      <a class="name" href={`#/jobs/${named?.name ?? run?.summary.job_id}`}>{name}</a>{" "}
      {named ? <span class="muted whole">revision {named.revision || named.target_revision}</span> : <code class="muted whole">{run?.summary.job_id.slice(0, 8)}</code>}
    </>,
    <><Badge health={health}>{state}</Badge>{!!run?.restart_count && <div class="muted whole">{plural(run.restart_count, "restart")}</div>}</>,
    <span class="long"><Said text={diagnosis} />{named?.alarm && <>. <Said text={named.alarm} /></>}</span>,
  ];
}

function pace({ summary, vitals }: Run, now: number): string[] {
  return [
    vitals.lag_ms === null ? "–" : duration(vitals.lag_ms),
    rate(vitals.records_in_per_s),
    rate(vitals.records_out_per_s),
    `${summary.running_task_count} / ${summary.task_count}`,
    duration(now - summary.submitted_at_unix_ms),
  ];
}

export function JobsPage({ update }: { update: Update }): JSX.Element {
  useTitle("Jobs");
  const [search, setSearch] = useState("");
  const { data, error } = useFetch<{ jobs: NamedJob[] }>(NAMED_JOBS, 1000);
  const { workers, now_unix_ms: now } = update;
  const jobs = entries(update.jobs.map((run) => inCluster(run, update)), data?.jobs ?? []);
  const startOf = ({ run }: Entry): number => run?.summary.submitted_at_unix_ms ?? Infinity;
  const lastStarts = new Map(jobs.filter((job) => job.named).map((job) => [job.name, startOf(job)]));
  const found = jobs.filter(({ name, run }) => `${name} ${run?.summary.job_id ?? ""}`.toLowerCase().includes(search.toLowerCase()));
  const active = found.filter((job) => job.isActive).sort((a, b) => GRAVEST_FIRST.indexOf(a.health) - GRAVEST_FIRST.indexOf(b.health));
  const endOf = ({ run }: Entry): number => run?.summary.ended_at_unix_ms ?? 0;
  // Only a search shows the earlier runs of a named job.
  const ended = found.filter((job) => !job.isActive && (search || job.named || startOf(job) > (lastStarts.get(job.name) ?? 0))).sort((a, b) => endOf(b) - endOf(a));
  const ways = may(useCaller(), "OPERATOR") && <><a href="#/sql">Write SQL</a>, <a href="#/submit">submit a job file</a>, or start one with <code>weir apply</code>.</>;
  const running = jobs.filter((job) => job.isActive);
  if (!data && !error) return <Loading />;
  return (
    <>
      <div class="title">
        <h1>Jobs</h1>
        <input type="search" aria-label="Search jobs" placeholder="Search by name or id" onInput={(event) => setSearch(event.currentTarget.value)} />
      </div>
      <Confined />
      {error && <div class="notice warning">Named jobs cannot be listed: {error}</div>}
      <Figures all={[
        ["Active jobs", count(running.length)],
        ["Need attention", count(running.filter(({ health }) => ["BAD", "WARNING"].includes(health)).length)],
        ["Records in", rate(running.reduce((sum, job) => sum + (job.run?.vitals.records_in_per_s ?? 0), 0))],
        ["Workers", count(workers.workers.length)],
        ["Free slots", `${workers.slots_available} of ${workers.slots_total}`],
      ]} />
      <Card title="Active">
        {active.length === 0 ? <Empty title={search ? "No active job matches" : "No job runs"}>{!search && ways}</Empty> : (
          <Table label="Active jobs" columns={["Job", "State", "Diagnosis", "Lag#", "In#", "Out#", "Tasks#", "Age#"]} rows={active.map((job) => [
            ...begin(job),
            ...(job.run && !endOf(job) ? pace(job.run, now) : Array(5).fill("–")),
          ])} />
        )}
      </Card>
      {ended.length > 0 && (
        <Card title="Ended">
          <Table label="Ended jobs" columns={["Job", "State", "Outcome", "Ran for#", "Ended#"]} rows={ended.map((job) => [
            ...begin(job),
            ...(job.run && endOf(job) ? [duration(endOf(job) - job.run.summary.submitted_at_unix_ms), `${duration(now - endOf(job))} ago`] : ["–", "–"]),
          ])} />
        </Card>
      )}
    </>
  );
}

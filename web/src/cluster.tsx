// Workers and coordinators.
import type { JSX } from "preact";
import { may, request, type Run, type Update, type Worker } from "./api";
import { bytes, count, time } from "./format";
import { useRuns } from "./job/runs";
import { Badge, Card, Confirm, Empty, Field, Figures, Meter, Table, useCaller, useTitle } from "./parts";

/** Of so many jobs that have restarted, the timelines are searched for lost workers. */
const JOBS_MAX = 20;

function Orders({ worker }: { worker: Worker }): JSX.Element {
  const order = (verb: string, body: object): Promise<void> => request("POST", `/api/workers/${worker.worker}/${verb}`, body).then(() => {});
  if (worker.state !== "ACTIVE") {
    return (
      <Confirm key="uncordon" label="Uncordon" title={`Uncordon ${worker.worker}?`} confirm="Uncordon" act={() => order("uncordon", {})}>
        <p>It gets tasks again.</p>
      </Confirm>
    );
  }
  const cordon = (form: FormData): Promise<void> => order("cordon", { drain: form.has("drain"), reason: form.get("reason") });
  return (
    <Confirm key="cordon" label="Cordon" title={`Cordon ${worker.worker}?`} confirm="Cordon" act={cordon}>
      <p>It gets no more tasks.</p>
      <Field label="Reason"><input name="reason" /></Field>
      <label class="check"><input type="checkbox" name="drain" /> Move its tasks away too. Each of their jobs restarts once.</label>
    </Confirm>
  );
}

/** The cluster forgets a worker that is gone, but the jobs that ran on it do not. */
function LostWorkers({ jobs }: { jobs: Run[] }): JSX.Element {
  const restarted = jobs.filter((job) => job.restart_count > 0);
  const { runs } = useRuns(restarted.slice(0, JOBS_MAX).map(({ summary }) => summary));
  const losses = runs.flatMap(({ summary, timeline }) => timeline?.events.filter(({ kind }) => kind === "worker-lost").map((event) => ({ ...event, summary })) ?? []);
  return losses.length === 0 ? <></> : (
    <Card title="Workers that jobs have lost" aside={restarted.length > JOBS_MAX && <span class="muted">Of the newest {JOBS_MAX} jobs that have restarted</span>}>
      <Table label="Lost workers" columns={["Time", "Worker", "Job", "What happened"]} rows={losses.sort((a, b) => b.at_unix_ms - a.at_unix_ms).map((loss) => [
        <time>{time(loss.at_unix_ms)}</time>,
        <code class="whole">{loss.worker}</code>,
        <a href={`#/jobs/${loss.summary.job_id}/timeline`}>{loss.summary.name}</a>,
        loss.text,
      ])} />
    </Card>
  );
}

export function ClusterPage({ update: { workers, coordinators, jobs } }: { update: Update }): JSX.Element {
  useTitle("Cluster");
  const isAdmin = may(useCaller(), "ADMIN");
  const all = [...workers.workers, ...workers.absent_workers];
  const row = (worker: Worker): (JSX.Element | string | false)[] => [
    <code>{worker.worker}</code>,
    <><Badge health={worker.state === "ACTIVE" ? "GOOD" : "WARNING"}>{worker.state}</Badge> {worker.reason}</>,
    worker.data_address || "not registered",
    <Meter share={1 - worker.slots_available / (worker.slots_total || 1)}>{worker.slots_total - worker.slots_available} of {worker.slots_total}</Meter>,
    <Meter share={worker.memory_used_bytes / (worker.memory_max_bytes || 1)}>{bytes(worker.memory_used_bytes)} of {bytes(worker.memory_max_bytes)}</Meter>,
    count(worker.job_ids.length),
    isAdmin && <Orders key={worker.worker} worker={worker} />,
  ];
  return (
    <>
      <div class="title"><h1>Cluster</h1><span class="muted">Weir {workers.version} · <a href="assets/licences.txt">Licences</a></span></div>
      <Figures all={[
        ["Workers", count(workers.workers.length), workers.workers_wanted ? `${count(workers.workers_wanted)} wanted` : undefined],
        ["Free slots", `${workers.slots_available} of ${workers.slots_total}`],
        ["State in memory", bytes(workers.workers.reduce((sum, worker) => sum + worker.memory_used_bytes, 0))],
        ["Coordinators", count(coordinators.coordinators.length)],
        ["Election term", count(coordinators.term)],
        ["Feature level", workers.feature_level || "0.3", workers.feature_level_reason || undefined],
      ]} />
      <Card title="Workers">
        {all.length === 0
          ? <Empty title="No worker is registered">Jobs wait until you start one with <code>weir worker</code>.</Empty>
          : <Table label="Workers" columns={["Worker", "State", "Address", "Slots in use", "Memory for state", "Jobs#", "#"]} rows={all.map(row)} />}
      </Card>
      <LostWorkers jobs={jobs} />
      <Card title="Coordinators">
        <Table label="Coordinators" columns={["Number", "Role", "Address"]} rows={coordinators.coordinators.map((one) => [
          one.id % 1000,
          one.id === coordinators.leader_id ? <Badge health="GOOD">Leader</Badge>
            // Only the leader knows who answers.
            : coordinators.is_leading && !one.is_active ? <Badge health="BAD">Silent</Badge>
            : <Badge health="ENDED">{one.is_voter ? "Follower" : "Catching up"}</Badge>,
          one.address,
        ])} />
      </Card>
    </>
  );
}

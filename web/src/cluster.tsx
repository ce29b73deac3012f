// Workers and coordinators.
import type { JSX } from "preact";
import { may, request, type Update, type Worker } from "./api";
import { bytes, count } from "./format";
import { Badge, Card, Confirm, Empty, Field, Figures, Meter, Table, useCaller, useTitle } from "./parts";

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

export function ClusterPage({ update: { workers, coordinators } }: { update: Update }): JSX.Element {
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

// One checkpoint in detail: the state of each operator, and the time of each task.
import type { JSX } from "preact";
import type { Checkpoint, Job } from "../api";
import { bytes, count, duration, percent, sentence } from "../format";
import { Badge, Card, Empty, Loading, Meter, Table, useFetch } from "../parts";

const TIMES = ["start_delay_us", "alignment_us", "freeze_us", "write_us", "upload_us"] as const;
const TASKS_SHOWN = 100;

interface Part { subtask_index: number; state_bytes: number; in_flight_bytes: number; output_bytes: number; split_count: number }
interface OperatorState { operator: string; kind: string; bytes: number; subtasks: Part[] }
interface Task { vertex_id: number; subtask_index: number; has_finished: boolean; stats: Record<(typeof TIMES)[number] | "bytes" | "new_bytes", number> | null }

function Operators({ all }: { all: OperatorState[] }): JSX.Element {
  const most = Math.max(1, ...all.map((one) => one.bytes));
  const rows = all.map(({ operator, kind, subtasks, bytes: size }) => {
    const sum = (field: keyof Part): number => subtasks.reduce((sum, part) => sum + part[field], 0);
    const [largest] = [...subtasks].sort((a, b) => b.state_bytes - a.state_bytes);
    return [
      <>{operator} <span class="muted">{kind}</span></>,
      <Meter share={size / most}>{bytes(size)}</Meter>,
      largest?.state_bytes ? `${percent(largest.state_bytes / sum("state_bytes"))} in subtask ${largest.subtask_index}` : "–",
      bytes(sum("in_flight_bytes")),
      bytes(sum("output_bytes")),
      count(sum("split_count")),
    ];
  });
  return <Table label="State by operator" columns={["Operator", "Size", "Largest part", "In flight#", "Written ahead#", "Splits#"]} rows={rows} />;
}

function Tasks({ job, all }: { job: Job; all: Task[] }): JSX.Element {
  const took = ({ stats, has_finished }: Task): number => (stats ? TIMES.reduce((sum, field) => sum + stats[field], 0) : has_finished ? 0 : Number.MAX_VALUE);
  const rows = [...all].sort((a, b) => took(b) - took(a)).slice(0, TASKS_SHOWN).map(({ stats, ...task }) => [
    <span class="long">{job.vertices.find(({ vertex_id }) => vertex_id === task.vertex_id)?.name.replace(/ -> .* -> /, " -> … -> ").replaceAll("->", "→")}</span>,
    task.subtask_index,
    stats ? <Badge health="GOOD">Answered</Badge> : task.has_finished ? <Badge health="ENDED">Finished</Badge> : <Badge health="WARNING">No answer</Badge>,
    ...TIMES.map((field) => (stats ? duration(stats[field] / 1000) : "–")),
    ...(stats ? [bytes(stats.bytes), bytes(stats.new_bytes)] : ["–", "–"]),
  ]);
  return (
    <Card title="Its tasks, slowest first" aside={all.length > TASKS_SHOWN && <span class="muted">{TASKS_SHOWN} of {count(all.length)}</span>}>
      <Table label="Tasks" columns={["Vertex", "Subtask#", "Status", "Barrier under way#", "Alignment#", "Freeze#", "Write#", "Upload#", "Size#", "New#"]} rows={rows} />
    </Card>
  );
}

/** The checkpoint with this id, or without one the last that was completed. */
export function State({ job, id }: { job: Job; id: number }): JSX.Element {
  const changes = !job.summary.ended_at_unix_ms && (!id || job.checkpoints?.latest.some((one) => one.checkpoint_id === id && one.status === "IN_PROGRESS"));
  const path = `/api/jobs/${job.summary.job_id}/checkpoints/${id || "latest"}`;
  const { data, error } = useFetch<{ checkpoint: Checkpoint; operators: OperatorState[]; tasks: Task[] }>(path, changes ? 3000 : undefined);
  if (!data) return error ? <Empty title="There is no checkpoint to show">{sentence(error)}</Empty> : <Loading />;
  const { checkpoint, operators, tasks } = data;
  return (
    <>
      {[error, checkpoint.failure].map((text) => text && <div class="notice warning">{sentence(text)}</div>)}
      <Card title={`State by operator in checkpoint ${checkpoint.checkpoint_id}`} aside={checkpoint.status !== "COMPLETED" && <span class="muted">Only of the tasks that have answered</span>}>
        {operators.length ? <Operators all={operators} /> : <Empty title="No operator has state in it" />}
      </Card>
      {tasks.length > 0 && <Tasks job={job} all={tasks} />}
    </>
  );
}

// What the details of a job tell, and what they cannot tell.
import type { Job, JobEvent } from "../api";

export const hasKind = (job: Job, wanted: string): boolean => job.vertices.some((vertex) => vertex.metrics.operators.some(({ kind }) => kind === wanted));

/** Counters are in the tasks, so the cluster reports zero for a task that has not been restored. */
export function hasCounts({ summary, vertices, restart_count, source_records, bad_records }: Job): boolean {
  if (summary.ended_at_unix_ms) return restart_count === 0 || summary.state === "FINISHED" || source_records + bad_records > 0;
  return vertices.every(({ subtasks }) => subtasks.every(({ state }) => ["RUNNING", "FINISHED"].includes(state)));
}

/** The events that measure a pause from the start of a new leader, which does not know when the tasks had ended. */
export function understatedPauses(events: JobEvent[]): JobEvent[] {
  const ends = (kind: string, after: number): JobEvent[] => events.filter((event) => event.kind === kind && event.number > after).slice(0, 1);
  return events.filter(({ kind }) => kind === "not-adopted").flatMap(({ number }) => [...ends("running", number), ...ends("output-resumed", number)]);
}

// How a named job is doing: its phase and alarm, together with the vitals of its run.
import type { Health, NamedJob, Phase, Run, Summary, Update } from "../api";

export interface Status { health: Health; state: string; diagnosis: string }

export const GRAVEST_FIRST: Health[] = ["BAD", "WARNING", "GOOD", "ENDED"];

const gravest = (...all: Health[]): Health => GRAVEST_FIRST.find((health) => all.includes(health))!;

export const hasRun = ({ phase }: NamedJob): boolean => !["SUSPENDED", "FAILED", "FINISHED", "DELETED"].includes(phase);

/** The name under which a plain job is started again. */
export const nameFor = ({ name }: Summary): string => name.replace(/[^\w.-]+/g, "-").replace(/^[_.-]+/, "").slice(0, 128) || "job";

/** A job that waits for a slot may get one by itself. One in a cluster without workers needs a person. */
export function inCluster<R extends Run>(run: R, { workers }: Update): R {
  if (workers.workers.length > 0 || run.summary.ended_at_unix_ms || run.vitals.health !== "WARNING") return run;
  return { ...run, vitals: { ...run.vitals, health: "BAD", diagnosis: `no worker is registered; ${run.vitals.diagnosis}` } };
}

export function statusOfRun({ summary, vitals }: Run): Status {
  return { health: vitals.health, state: summary.state, diagnosis: vitals.diagnosis };
}

export function statusOf(named: NamedJob, run: Run | null | undefined): Status {
  const { phase, revision, target_revision: target, alarm } = named;
  const kept = named.state_path ? "keeps its state" : "has no checkpoint";
  const active = run?.summary.ended_at_unix_ms === 0 ? run : null;
  const and = active ? `; it ${active.vitals.health === "GOOD" ? "is healthy" : `needs attention: ${active.vitals.diagnosis}`}` : "";
  const diagnoses: Record<Phase, string> = {
    CHECKING: `checks revision ${target}${and}`,
    BUILDING: `${named.rebuild?.kind === "reread" ? "reads a table again" : `computes the state of revision ${target}`}${active ? ` while revision ${revision} runs` : ""}${and}`,
    RECONCILING: `corrects its keyed sinks for revision ${target}, and reads no input meanwhile`,
    CUTTING: `stops at a checkpoint${target === revision ? "" : `, for revision ${target}`}${and}`,
    STARTING: `revision ${revision || target} starts, and has no checkpoint yet${and}`,
    PROBATION: `revision ${revision} is on probation${and}`,
    RUNNING: run?.vitals.diagnosis ?? `runs revision ${revision}`,
    SUSPENDED: `is suspended, and ${kept}`,
    FAILED: `has failed, and ${kept}`,
    FINISHED: run?.vitals.diagnosis ?? "has finished",
    DELETED: `is deleted, and ${kept}`,
  };
  const ofRun = (phase === "FINISHED" ? run : active)?.vitals.health ?? "ENDED";
  return {
    health: phase === "FAILED" ? "BAD" : gravest(ofRun, alarm && phase !== "DELETED" ? "WARNING" : "ENDED"),
    state: phase === "RUNNING" && active ? active.summary.state : phase,
    diagnosis: diagnoses[phase] ?? phase.toLowerCase(),
  };
}

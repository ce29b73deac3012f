// The dialog before an apply or a rollback. A dry run shows what becomes of the state, and only what it has passed is sent.
import type { ComponentChildren, JSX } from "preact";
import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { NAMED_JOBS, newKey, request, revisionPath, type Applied, type Health, type JobDocument, type StateVerdict } from "../api";
import { finding, sentence } from "../format";
import { Badge, Confirm, Problem, Table } from "../parts";
import { Differences } from "./text";

const FATES: Record<string, [Health, string]> = {
  RESTORED: ["GOOD", "Kept"],
  EMPTY: ["ENDED", "Starts empty"],
  DISCARDED: ["WARNING", "Discarded"],
  REFUSED: ["BAD", "Does not fit"],
  UNCHECKED: ["WARNING", "Kept unchecked"],
};

interface Order {
  /** The route, and its body without the choices that are made here. */
  path: string;
  body: Record<string, unknown>;
  /** What is to run: a document, or the path of one. */
  after: string | JobDocument;
  /** Whether a job that has this name already is another one, which must not be replaced. */
  isNew?: boolean;
}

/** A request whose dry run has passed, and the newest revision of the job at that time. */
interface Passed { body: object; newest?: number }

const newestOf = ({ job }: Applied): number | undefined => job?.revisions[0]?.number;

function Verdicts({ all, discard, choose }: { all: StateVerdict[]; discard: string[]; choose(discard: string[]): void }): JSX.Element {
  const toggle = (uid: string): void => choose(discard.includes(uid) ? discard.filter((other) => other !== uid) : [...discard, uid]);
  return (
    <Table label="Verdict on state" columns={["Operator", "State", "Remarks", ""]} rows={all.map(({ operator, kind, fate, remarks }) => [
      <>{operator} <span class="muted">{kind}</span></>,
      <Badge health={FATES[fate]?.[0] ?? "WARNING"}>{FATES[fate]?.[1] ?? fate}</Badge>,
      sentence(remarks.join("; ")),
      (fate === "REFUSED" || discard.includes(operator)) && (
        <label class="check whole"><input type="checkbox" checked={discard.includes(operator)} onChange={() => toggle(operator)} /> Discard its state</label>
      ),
    ])} />
  );
}

function headline({ outcome, revision, job, problems }: Applied): string {
  if (outcome === "APPLIED") return job ? `This becomes revision ${revision} of ${job.name}.` : "This becomes a new named job.";
  if (outcome === "UNCHANGED") return `Nothing to apply: revision ${revision} has the same plan.`;
  if (outcome === "FAILED_BEFORE") return `This plan has failed before, as revision ${revision}.`;
  return ["This cannot be applied. Nothing has changed.", ...problems.map((one) => `${one.line ? `Line ${one.line}: ` : ""}${finding(one)}`)].join("\n");
}

function DryRun({ path, body, after, isNew, pass }: Order & { pass(passed: Passed | null): void }): JSX.Element {
  const [[discard, setDiscard], [retry, setRetry]] = [useState<string[]>([]), useState(false)];
  const [answer, setAnswer] = useState<Applied | Error | null>(null);
  const wanted = { ...body, discard, ...(retry && { retry }) };
  useLayoutEffect(() => () => pass(null), [discard, retry]);
  useEffect(() => {
    let isWanted = true;
    request<Applied>("POST", path, { ...wanted, dry_run: true }).then((answer) => {
      if (isNew && answer.job) throw new Error(`a named job '${answer.job.name}' exists: see whether it already goes on from this job, since two would write each row twice`);
      if (!isWanted) return;
      setAnswer(answer);
      const base = path === NAMED_JOBS && { base_revision: newestOf(answer) };
      if (answer.outcome === "APPLIED") pass({ body: { ...base, ...wanted, key: newKey() }, newest: newestOf(answer) });
    }).catch((error: Error) => isWanted && setAnswer(error));
    return () => void (isWanted = false);
  }, [discard, retry]);
  if (!answer) return <p class="empty" role="status">Checking the plan, the connectors and the state…</p>;
  if (answer instanceof Error) return <Problem>{answer.message}</Problem>;
  const { outcome, job, one_way: oneWay } = answer;
  return (
    <>
      <div class={`notice ${["APPLIED", "UNCHANGED"].includes(outcome) ? "" : "bad"}`} role="status">{headline(answer)}</div>
      {(outcome === "FAILED_BEFORE" || retry) && path === NAMED_JOBS && (
        <label class="check"><input type="checkbox" checked={retry} onChange={() => setRetry(!retry)} /> Try it again</label>
      )}
      {answer.warnings.map((one) => <div class="notice warning">{finding(one)}</div>)}
      {outcome === "APPLIED" && !!body.restore_path && answer.warnings.length > 0 && (
        <label class="check"><input type="checkbox" required /> Start from this state despite the warnings</label>
      )}
      {outcome === "APPLIED" && job && ["SUSPENDED", "DELETED"].includes(job.phase) && (
        <label class="check"><input type="checkbox" required /> The job is {job.phase.toLowerCase()}. Start it with this revision.</label>
      )}
      {oneWay && outcome === "APPLIED" && (
        <div class="notice warning">
          <strong>One-way change.</strong> {sentence(oneWay)}
          <label class="check"><input type="checkbox" required /> Apply it, although it cannot be rolled back after its first checkpoint</label>
        </div>
      )}
      {answer.verdicts.length > 0 && <div class="card"><Verdicts all={answer.verdicts} discard={discard} choose={setDiscard} /></div>}
      {job && <div class="card"><Differences before={revisionPath(job.name, job.target_revision)} after={after} /></div>}
    </>
  );
}

interface Props extends Order { label: string; title: string; confirm: string; done?(): void; children?: ComponentChildren }

export function Review({ label, title, confirm, done, children, ...order }: Props): JSX.Element {
  const [passed, pass] = useState<Passed | null>(null);
  const act = async (): Promise<void> => {
    if (!passed) return;
    // The leader cannot refuse an outdated rollback or first revision, which have no base.
    if (order.path !== NAMED_JOBS || !passed.newest) {
      const again = await request<Applied>("POST", order.path, { ...passed.body, dry_run: true });
      if (newestOf(again) !== passed.newest) throw new Error("the job has got another revision since this check: go back and look at it");
    }
    const answer = await request<Applied>("POST", order.path, passed.body);
    if (!answer.job || !["APPLIED", "UNCHANGED"].includes(answer.outcome)) throw new Error(headline(answer));
    done?.();
    location.hash = `#/jobs/${answer.job.name}/revisions`;
  };
  return <Confirm label={label} title={title} confirm={confirm} isWide isReady={passed !== null} act={act}>{children}<DryRun {...order} pass={pass} /></Confirm>;
}

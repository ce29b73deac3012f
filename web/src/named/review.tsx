// The dialog before an apply, a rollback or a reread. A dry run shows what becomes of the state, and only what it has passed is sent.
import type { ComponentChildren, JSX } from "preact";
import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { NAMED_JOBS, newKey, request, revisionPath, type Applied, type Health, type JobDocument, type StateVerdict, type WayOn } from "../api";
import { CONTROL } from "../controls";
import { finding } from "../format";
import { EMPTIED } from "../job/records";
import { navigateFromHere } from "../navigation";
import { Badge, Confirm, Problem, Said, Table } from "../parts";
import { FromNowOn, History, KeepRows, RebuildAnyway, Tick, Ways, type Choices, type Choosing } from "./choices";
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
  /** What is to run: a document, or the path of one. A reread has none, and makes no revision. */
  after?: string | JobDocument;
  /** Whether a job that has this name already is another one, which must not be replaced. */
  isNew?: boolean;
}

/** A request whose dry run has passed, and the newest revision of the job at that time. */
interface Passed { body: object; newest?: number }

const newestOf = ({ job }: Applied): number | undefined => job?.revisions[0]?.number;

/** So long after the last choice, the order is checked again. */
const TYPING_PAUSE_MS = 300;

function Verdicts({ all, canDiscard, choices: { discard = [] }, choose }: Choosing & { all: StateVerdict[]; canDiscard: boolean }): JSX.Element {
  const toggle = (uid: string): void => choose({ discard: discard.includes(uid) ? discard.filter((other) => other !== uid) : [...discard, uid] });
  return (
    <Table label="Verdict on state" columns={["Operator", "State", "Remarks", ""]} rows={all.map(({ operator, kind, fate, remarks }) => [
      <>{operator} <span class="muted">{kind}</span></>,
      <Badge health={FATES[fate]?.[0] ?? "WARNING"}>{FATES[fate]?.[1] ?? fate}</Badge>,
      <Said text={remarks.join("; ")} />,
      canDiscard && (fate === "REFUSED" || discard.includes(operator)) && (
        <label class="check whole"><input type="checkbox" checked={discard.includes(operator)} onChange={() => toggle(operator)} /> Discard its state</label>
      ),
    ])} />
  );
}

function headline({ outcome, revision, job, problems }: Applied, { after }: Order): string {
  if (!after && outcome !== "REFUSED") return "The table can be read again.";
  if (outcome === "APPLIED") return job ? `This becomes revision ${revision} of ${job.name}.` : "This becomes a new named job.";
  if (outcome === "UNCHANGED") return `Nothing to apply: revision ${revision} has the same plan.`;
  if (outcome === "FAILED_BEFORE") return `This plan has failed before, as revision ${revision}.`;
  return ["This cannot be applied. Nothing has changed.", ...problems.map((one) => `${one.line ? `Line ${one.line}: ` : ""}${finding(one)}`)].join("\n");
}

/** What must be known or confirmed before the order is given. */
function Cautions({ answer: { outcome, job, warnings, one_way: oneWay }, isRestore }: { answer: Applied; isRestore: boolean }): JSX.Element {
  return (
    <>
      {warnings.map((one) => <div class="notice warning">{finding(one)}</div>)}
      {outcome === "APPLIED" && isRestore && warnings.length > 0 && (
        <label class="check"><input type="checkbox" required /> Start from this state despite the warnings</label>
      )}
      {outcome === "APPLIED" && job && ["SUSPENDED", "DELETED"].includes(job.phase) && (
        <label class="check"><input type="checkbox" required /> The job is {job.phase.toLowerCase()}. Start it with this revision.</label>
      )}
      {oneWay && outcome === "APPLIED" && (
        <div class="notice warning">
          <strong>One-way change.</strong> <Said text={oneWay} />
          <label class="check"><input type="checkbox" required /> Apply it, although it cannot be rolled back after its first checkpoint</label>
        </div>
      )}
    </>
  );
}

/** The newest answer to the dry run of an order with its choices, and the ways on from its first refusal. */
function useDryRun({ path, body, after, isNew }: Order, choices: Choices, pass: (passed: Passed | null) => void): [Applied | Error | null, WayOn[]] {
  const [answer, setAnswer] = useState<Applied | Error | null>(null);
  const [ways, setWays] = useState<WayOn[]>([]);
  const wanted = { ...body, ...choices };
  const wantedText = JSON.stringify(wanted);
  useLayoutEffect(() => () => pass(null), [wantedText]);
  useEffect(() => {
    let isWanted = true;
    const check = async (): Promise<void> => {
      const answer = await request<Applied>("POST", path, { ...wanted, dry_run: true });
      if (isNew && answer.job) throw new Error(`a named job '${answer.job.name}' exists: see whether it already goes on from this job, since two would write each row twice`);
      if (!isWanted) return;
      setAnswer(answer);
      // Only an apply can start without state.
      setWays((known) => (known.length > 0 ? known : answer.ways.filter(({ field }) => field !== "fresh" || path === NAMED_JOBS)));
      const base = path === NAMED_JOBS && { base_revision: newestOf(answer) };
      if (answer.outcome === "APPLIED") pass({ body: { ...base, ...wanted, ...(after && { key: newKey() }) }, newest: newestOf(answer) });
    };
    const timer = setTimeout(() => check().catch((error: Error) => isWanted && setAnswer(error)), answer ? TYPING_PAUSE_MS : 0);
    return () => {
      isWanted = false;
      clearTimeout(timer);
    };
  }, [wantedText]);
  return [answer, ways];
}

function DryRun({ pass, ...order }: Order & { pass(passed: Passed | null): void }): JSX.Element {
  const { path, body, after } = order;
  const [choices, setChoices] = useState<Choices>({});
  const choosing = { choices, choose: (changes: Choices) => setChoices((before) => ({ ...before, ...changes })) };
  const [result, ways] = useDryRun(order, choices, pass);
  if (!result) return <p class="empty" role="status">Checking the plan, the connectors and the state…</p>;
  // After an error the choices stay, since another one may mend it.
  const answer = result instanceof Error ? null : result;
  const isPossible = ["APPLIED", "UNCHANGED"].includes(answer?.outcome ?? "");
  const [isRewind, hasWays] = [!!body.rewind, ways.length > 0 && !!after && !body.rewind];
  const readsHistory = !!choices.rebuild || !after;
  const mayKeep = (!!answer?.job || !!choices.from_now_on) && !!after && !isRewind && ways.every(({ field }) => field !== "from_now_on");
  const mayRebuild = !!choices.rebuild || (!!answer?.job && !!after && !isRewind && !body.restore_path);
  return (
    <>
      {result instanceof Error ? <Problem>{result.message}</Problem> : <div class={`notice ${isPossible ? "" : "bad"}`} role="status">{headline(result, order)}</div>}
      {(answer?.outcome === "FAILED_BEFORE" || choices.retry) && path === NAMED_JOBS && <Tick field="retry" label="Try it again" {...choosing} />}
      {hasWays ? <Ways ways={ways} {...choosing} /> : mayRebuild && <RebuildAnyway {...choosing} />}
      {mayKeep && <FromNowOn {...choosing} />}
      {isRewind && (!isPossible || choices.allow_duplicates) && (
        <Tick field="allow_duplicates" label={`${CONTROL.allowDuplicates}: appending sinks get the rows for that input a second time`} {...choosing} />
      )}
      {readsHistory && <History {...choosing} />}
      {(readsHistory || isRewind) && <KeepRows {...choosing} />}
      {answer && <Cautions answer={answer} isRestore={!!body.restore_path} />}
      {(choices.rebuild || isRewind) && answer?.verdicts.some(({ kind }) => kind === "live") && <div class="notice warning">{EMPTIED}</div>}
      {answer && answer.verdicts.length > 0 && (
        <div class="card"><Verdicts all={answer.verdicts} canDiscard={!!after} {...choosing} /></div>
      )}
      {answer?.job && after && <div class="card"><Differences before={revisionPath(answer.job.name, answer.job.target_revision)} after={after} /></div>}
    </>
  );
}

interface Props extends Order { label: string; title: string; confirm: string; isOffered?: boolean; done?(): void; children?: ComponentChildren }

export function Review({ label, title, confirm, isOffered, done, children, ...order }: Props): JSX.Element {
  const [passed, pass] = useState<Passed | null>(null);
  const act = async (): Promise<void> => {
    if (!passed) return;
    const navigate = navigateFromHere();
    // The leader cannot refuse an outdated rollback or first revision, which have no base.
    if (order.path !== NAMED_JOBS || !passed.newest) {
      const again = await request<Applied>("POST", order.path, { ...passed.body, dry_run: true });
      if (newestOf(again) !== passed.newest) throw new Error("the job has got another revision since this check: go back and look at it");
    }
    const answer = await request<Applied>("POST", order.path, passed.body);
    if (!answer.job || !["APPLIED", "UNCHANGED"].includes(answer.outcome)) throw new Error(headline(answer, order));
    done?.();
    if (order.after) navigate(`#/jobs/${answer.job.name}/revisions`);
  };
  return <Confirm isOffered={isOffered} label={label} title={title} confirm={confirm} isWide isReady={passed !== null} act={act}>{children}<DryRun {...order} pass={pass} /></Confirm>;
}

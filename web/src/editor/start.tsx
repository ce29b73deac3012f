// Starts the jobs of an editor's text once, however often the order is given.
import type { JSX } from "preact";
import { useRef, useState } from "preact/hooks";
import { newKey, request, type Refusal, type Summary, type Verdict } from "../api";
import { recall, remember } from "../drafts";
import { useFetch } from "../parts";
import { refused } from "./code";

const STARTED_MAX = 100;
const ORDERS_MAX = 100;

/** An order that may have started a job. It outlives the page, since a lost answer invites a reload. */
interface Order { body: string; key: string }

const startedBy = (path: string): string[] => recall<string[]>(`jobs of ${path}`) ?? [];

export interface Starting {
  isBusy: boolean;
  /** The jobs that the last order has found, because an earlier one had started them. */
  repeated: string[];
  /** Sends the order, unless one is under way. `isNew` is whether it has started a job that this tab did not know. */
  start(body: object): Promise<{ verdict: Verdict; isNew: boolean } | null>;
  /** Lets the last order start other jobs when it is given again. */
  renew(): void;
}

export function useStart(path: string): Starting {
  const [isBusy, setBusy] = useState(false);
  const [repeated, setRepeated] = useState<string[]>([]);
  // A second key press can come before the page is drawn again.
  const isUnderWay = useRef(false);
  // The tab's storage may have no room for the orders. The newest is first.
  const kept = useRef<Order[] | undefined>(undefined);
  const orders = (): Order[] => kept.current ?? recall<Order[]>(`orders to ${path}`) ?? [];
  const keep = (all: Order[]): void => remember(`orders to ${path}`, (kept.current = all.slice(0, ORDERS_MAX)));
  const unanswered = (refusal: Refusal): Verdict =>
    refused(refusal.isUnanswered ? new Error(`${refusal.message}. A job may have started. Send the same text again: that starts no second job.`) : refusal);
  const start: Starting["start"] = async (body) => {
    if (isUnderWay.current) return null;
    isUnderWay.current = true;
    setBusy(true);
    setRepeated([]);
    const [text, before] = [JSON.stringify(body), orders()];
    const order = before.find((one) => one.body === text) ?? { body: text, key: newKey() };
    const others = before.filter((one) => one !== order);
    keep([order, ...others]);
    const verdict = await request<Verdict>("POST", path, { ...body, key: order.key }).catch(unanswered);
    const known = startedBy(path);
    const ids = verdict.results.flatMap(({ job_id, result_uri }) => (job_id && !result_uri ? [job_id] : []));
    // Queries must not push out the orders that have started jobs.
    if (ids.length === 0 && verdict.problems.length === 0) keep(others);
    remember(`jobs of ${path}`, [...new Set([...ids, ...known])].slice(0, STARTED_MAX));
    setRepeated(ids.filter((id) => known.includes(id)));
    isUnderWay.current = false;
    setBusy(false);
    return { verdict, isNew: ids.some((id) => !known.includes(id)) };
  };
  return { isBusy, repeated, start, renew: () => keep(orders().slice(1)) };
}

export function Repeated({ starting: { repeated, renew }, run }: { starting: Starting; run(): void }): JSX.Element {
  const runAgain = (): void => {
    renew();
    run();
  };
  return repeated.length === 0 ? <></> : (
    <div class="notice" role="status">
      This text has already started {repeated.map((id) => <><a href={`#/jobs/${id}`}>job {id.slice(0, 8)}</a>, </>)}so no other job was started.{" "}
      <button class="link" onClick={runAgain}>Run it a second time</button>
    </div>
  );
}

/** In the review of an apply: the plain jobs that this editor has started, and that still run. */
export function StillRunning({ path }: { path: string }): JSX.Element {
  const started = startedBy(path);
  const { data } = useFetch<{ jobs: { summary: Summary }[] }>(started.length ? "/api/jobs" : null, 2000);
  const running = data?.jobs.map(({ summary }) => summary).filter(({ job_id, ended_at_unix_ms }) => !ended_at_unix_ms && started.includes(job_id)) ?? [];
  return running.length === 0 ? <></> : (
    <div class="notice warning">
      Still running from this editor: {running.map(({ job_id, name }, at) => <>{at > 0 && ", "}<a href={`#/jobs/${job_id}/data-sets`} target="_blank">{name}</a></>)}.
      If the named job writes to the same tables, they get each row twice.
      <label class="check"><input type="checkbox" required /> Start the named job all the same</label>
    </div>
  );
}

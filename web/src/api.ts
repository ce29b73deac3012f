// The answers of the gateway, as far as the UI reads them, and the one way to ask it. `/api/openapi.json` has all fields.

export type Role = "VIEWER" | "OPERATOR" | "ADMIN";
export type Health = "GOOD" | "WARNING" | "BAD" | "ENDED";

export interface Caller { name: string; role: Role; jobs: string; has_token: boolean }
export interface Summary {
  job_id: string;
  name: string;
  state: string;
  submitted_at_unix_ms: number;
  ended_at_unix_ms: number;
  running_task_count: number;
  task_count: number;
}
export interface Vitals {
  health: Health;
  diagnosis: string;
  lag_ms: number | null;
  records_in_per_s: number;
  records_out_per_s: number;
  bottleneck_vertex_id: number | null;
  findings: { kind: string }[];
  scaling: Scaling | null;
  cpu_s_per_million_records: number | null;
  untimely_keys: UntimelyKey[];
}
export interface Run { summary: Summary; vitals: Vitals; restart_count: number }
export interface UntimelyKey { operator: string; key: string; is_early: boolean; record_count: number }
export interface Scaling { parallelism: number; advised_parallelism: number; reason: string; is_enabled: boolean; hot_key: string; warnings: string[] }
export interface Rates { busy: number; back_pressured: number; records_in_per_s: number[]; records_out_per_s: number[] }
export interface Operator {
  operator: string;
  kind: string;
  records_in: number;
  records_out: number;
  late_records: number;
  bad_records: number;
  watermark_out_unix_us: number;
  bad_reasons: { code: string; count: number; first_message: string }[];
}
export interface Subtask { subtask_index: number; state: string; worker: string; rates: Rates | null; metrics: { state_bytes: number } }
export interface Vertex {
  vertex_id: number;
  name: string;
  parallelism: number;
  metrics: { operators: Operator[]; state_bytes: number };
  subtasks: Subtask[];
  rates: Rates | null;
  roles: string[];
}
export interface Edge {
  source_vertex_id: number;
  target_vertex_id: number;
  partitioning: string;
  records_per_s: number | null;
  back_pressured: number;
}
export interface Plan { vertices: Vertex[]; edges: Edge[] }
export interface Failure { code: string; chain: string[]; operator: string; failed_at_unix_ms: number }
export interface Checkpoint {
  checkpoint_id: number;
  status: string;
  is_savepoint: boolean;
  triggered_at_unix_ms: number;
  duration_us: number;
  start_delay_us: number;
  alignment_us: number;
  freeze_us: number;
  write_us: number;
  upload_us: number;
  commit_us: number;
  bytes: number;
  new_bytes: number;
  path: string;
  failure: string;
}
export interface JobEvent { number: number; at_unix_ms: number; kind: string; text: string; worker: string }
export interface LiveSink { operator: string; key: string[]; position: string[] }
export interface Job extends Plan {
  summary: Summary;
  vitals: Vitals;
  failure: Failure | null;
  config: Record<string, string>;
  checkpoints: { completed_count: number; failed_count: number; latest: Checkpoint[] } | null;
  timeline: { events: JobEvent[]; forgotten_count: number } | null;
  live_sinks: LiveSink[];
  restart_count: number;
  last_restart_cause: Failure | null;
  source_records: number;
  late_records: number;
  bad_records: number;
  dropped_records: number;
  has_unpublished_output: boolean;
  retained: { checkpoints: string[]; savepoint: string } | null;
  risks: { operator: string; reason: string }[];
}
export interface Sample {
  at_unix_ms: number;
  records_in_per_s: number;
  records_out_per_s: number;
  lag_ms: number | null;
  busy: number;
  back_pressured: number;
  state_bytes: number;
  watermark_unix_ms: number | null;
  late_records_per_s: number;
  cpu_cores: number | null;
}
export interface Worker {
  worker: string;
  data_address: string;
  state: string;
  reason: string;
  version: string;
  slots_total: number;
  slots_available: number;
  memory_used_bytes: number;
  memory_max_bytes: number;
  job_ids: string[];
}
export interface Update {
  now_unix_ms: number;
  jobs: Run[];
  workers: { version: string; workers: Worker[]; absent_workers: Worker[]; slots_total: number; slots_available: number; workers_wanted: number; feature_level: string; feature_level_reason: string };
  coordinators: {
    term: number;
    leader_id: number;
    is_leading: boolean;
    coordinators: { id: number; address: string; is_voter: boolean; is_active: boolean }[];
  };
  job: Job | null;
  samples: Sample[];
}
export interface LiveRow { id: string; values: (string | null)[] }
export interface LiveRows { columns: string[]; rows: LiveRow[]; match_count: number; missing_subtask_count: number }
export interface Fence { operator: string; id: string; polygons: number[][][][]; lines: number[][][]; radius_m: number }
export interface Fences { fences: Fence[]; omitted_count: number }
export interface Finding { line: number; column: number; operator: string; field: string; reason: string; nearest: string | null }
export interface StatementResult { text: string; job_id: string | null; columns: string[]; rows: string[][]; result_uri: string | null }
export interface Verdict { problems: Finding[]; warnings: Finding[]; plans: Plan[]; names: string[]; results: StatementResult[] }

export interface JobDocument { language: string; text: string; parameters: Record<string, string> }
export type Phase = "CHECKING" | "BUILDING" | "CUTTING" | "RECONCILING" | "STARTING" | "PROBATION" | "RUNNING" | "SUSPENDED" | "FAILED" | "FINISHED" | "DELETED";
export interface Revision {
  number: number;
  status: string;
  applied_at_unix_ms: number;
  applied_by: string;
  failure: string;
  one_way: string;
  job_id: string;
  copy_of: number;
  pause_ms: number;
  state_from: string;
  rewindable_until_unix_ms: number;
}
export interface SourceProgress { operator: string; read: number; total: number; unit: string }
export interface RebuildProgress { kind: string; revision: number; job_id: string; began_at_unix_ms: number; sources: SourceProgress[]; can_cancel: boolean }
export interface NamedJob {
  name: string;
  phase: Phase;
  revision: number;
  target_revision: number;
  job_id: string;
  alarm: string;
  state_path: string;
  revisions: Revision[];
  owner: object | null;
  rebuild: RebuildProgress | null;
}
export interface StateVerdict { operator: string; kind: string; fate: string; remarks: string[] }
export interface WayOn { field: string; discard: string[]; effects: string[] }
export interface Applied {
  outcome: "APPLIED" | "UNCHANGED" | "REFUSED" | "FAILED_BEFORE" | "STALE";
  job: NamedJob | null;
  revision: number;
  verdicts: StateVerdict[];
  problems: Finding[];
  warnings: Finding[];
  one_way: string;
  ways: WayOn[];
}

export const NAMED_JOBS = "/api/named-jobs";
export const namedPath = (name: string): string => `${NAMED_JOBS}/${encodeURIComponent(name)}`;
export const revisionPath = (name: string, number: number): string => `${namedPath(name)}/revisions/${number}`;

/** With the same key, an order that is sent again counts once. */
export const newKey = (): string => crypto.getRandomValues(new Uint32Array(4)).join("-");

/** A path of the gateway as the browser reaches it, since a proxy may serve the page below a prefix. */
export const address = (path: string): URL => new URL(`.${path}`, location.origin + location.pathname);

/** A refusal, with the gateway's reason. The status is 0 if it did not answer. */
export class Refusal extends Error {
  constructor(readonly status: number, message: string) {
    super(message);
  }

  /** Whether no answer of the cluster has come, so that an order may have been carried out. */
  get isUnanswered(): boolean {
    return [0, 502, 503, 504].includes(this.status);
  }
}

/** The event by which any part of the UI says that its token no longer counts. */
export const LOGGED_OUT = "weir-logged-out";

export async function request<T>(method: string, path: string, body?: unknown, signal?: AbortSignal): Promise<T> {
  const headers = new Headers(body === undefined ? {} : { "Content-Type": "application/json" });
  // It becomes the path of the cookie, so that other pages behind the same proxy do not get the token.
  if (/^\/api\/log(in|out)$/.test(path)) headers.set("X-Forwarded-Prefix", address("/").pathname);
  let response: Response;
  try {
    // With keepalive, a query is closed even when its tab is.
    response = await fetch(address(path), { method, keepalive: method === "DELETE", headers, body: JSON.stringify(body), signal });
  } catch {
    throw new Refusal(0, "the gateway does not answer");
  }
  const answer = await response.json().catch(() => null);
  if (response.ok && answer) return answer as T;
  if (response.ok) throw new Refusal(0, "the answer of the gateway is cut short");
  if (response.status === 401) dispatchEvent(new Event(LOGGED_OUT));
  throw new Refusal(response.status, answer?.errors?.join("\n") ?? `the gateway answers with status ${response.status}`);
}

export function may(caller: Caller, role: Role): boolean {
  const roles: Role[] = ["VIEWER", "OPERATOR", "ADMIN"];
  return roles.indexOf(caller.role) >= roles.indexOf(role);
}

// One job: its diagnosis, its orders, and its tabs.
import type { JSX } from "preact";
import { useContext, useLayoutEffect } from "preact/hooks";
import { may, namedPath, request, revisionPath, type Job, type NamedJob, type Sample } from "../api";
import { DataSets } from "../data-sets";
import { duration, plural, sentence } from "../format";
import { NamedOrders } from "../named/orders";
import { Progress, Reread } from "../named/rebuild";
import { Revisions } from "../named/revisions";
import { inCluster, nameFor, statusOf, statusOfRun } from "../named/status";
import { JobText } from "../named/text";
import { Badge, Confirm, Empty, ErrorCode, Field, Lazy, Loading, NeedsRole, Problem, Said, Session, useCaller, useFetch, useTitle } from "../parts";
import type { Live } from "../socket";
import { hasKind } from "./facts";
import { Checkpoints, Timeline } from "./history";
import { Logs, RowSample } from "./inspect";
import { DeadLetters } from "./letters";
import { Configuration, Overview } from "./overview";
import { LiveTable, Rules } from "./records";
import { State } from "./state";

const OF_OPERATORS = ["rules", "live", "logs", "rows", "data-sets", "definition", "edit"];
/** For so long after a restart, the coordinator says that the job has just recovered. */
const RECENT_RESTART_MS = 10_000;

/** Nobody would read the rows of a query, and unpublished output needs `weir publish`. */
const canStartAgain = (job: Job): boolean => job.summary.ended_at_unix_ms > 0 && !job.has_unpublished_output && !hasKind(job, "result_sink");

function Orders({ job, isNamed }: { job: Job; isNamed: boolean }): JSX.Element {
  const { job_id, name, state, ended_at_unix_ms } = job.summary;
  const order = <T,>(verb: string, body: object): Promise<T> => request<T>("POST", `/api/jobs/${job_id}/${verb}`, body);
  const own = job.config["execution.checkpointing.savepoint-dir"];
  const directory = (hint: string, isRequired: boolean): JSX.Element => (
    <Field label="Directory of the savepoint" hint={hint}><input name="directory" defaultValue={own} required={isRequired} /></Field>
  );
  const savepoint = async (form: FormData): Promise<JSX.Element> => {
    const { path } = await order<{ path: string }>("savepoint", { directory: form.get("directory") });
    return <>The savepoint is at <code>{path}</code></>;
  };
  const stop = async (form: FormData): Promise<JSX.Element | undefined> => {
    const wanted = { directory: form.get("directory"), savepoint: form.get("directory") !== "", drain: form.has("drain") };
    const { savepoint_path } = await order<{ savepoint_path: string }>("stop", wanted);
    return savepoint_path ? <>The job stops. Its savepoint is at <code>{savepoint_path}</code></> : undefined;
  };
  const rescale = async (form: FormData): Promise<string> => {
    const { pause_ms } = await order<{ pause_ms: number }>("rescale", { parallelism: Number(form.get("parallelism")) });
    return `The job runs again, after a pause of ${duration(pause_ms)}.`;
  };
  const isRunning = state === "RUNNING";
  return (
    <>
      <Confirm isOffered={isRunning} label="Savepoint" title={`Take a savepoint of ${name}?`} confirm="Take savepoint" act={savepoint}>
        {directory("A path or s3:// address that all workers and coordinators reach. The job runs on.", true)}
      </Confirm>
      <Confirm isOffered={isRunning} label="Rescale" title={`Rescale ${name}?`} confirm="Rescale" act={rescale}>
        <Field label="Parallelism" hint="The job restarts from a checkpoint that is taken now.">
          <input name="parallelism" type="number" min={1} max={1024} required defaultValue={job.config["parallelism.default"]} />
        </Field>
      </Confirm>
      <Confirm isOffered={isRunning && !isNamed} label="Stop" title={`Stop ${name}?`} confirm="Stop job" act={stop}>
        <p>The sources end. What they have read is processed and published.</p>
        {directory("Without one, it goes beside the checkpoints, unless windows fire.", false)}
        <label class="check"><input type="checkbox" name="drain" /> Fire open windows, as if all input had come</label>
      </Confirm>
      <Confirm isOffered={!ended_at_unix_ms && !isNamed} label="Cancel" title={`Cancel ${name}?`} confirm="Cancel job" isDangerous act={() => order("cancel", {}).then(() => {})}>
        <p>The job ends at once. Output since its last checkpoint is not published.</p>
      </Confirm>
    </>
  );
}

interface RunProps {
  job: Job;
  isNamed: boolean;
  samples: Sample[];
  now: number;
  /** The address of the page, which has the job's name or its id. */
  home: string;
  tab: string[];
}

function RunTab({ job, isNamed, samples, now, home, tab: [tab, detail] }: RunProps): JSX.Element {
  const live = job.live_sinks.find((one) => (detail ? one.operator === detail : (one.position.length > 0) === (tab === "map")));
  if (!tab) return <Overview job={job} samples={samples} now={now} home={home} />;
  if (tab === "checkpoints") return <Checkpoints job={job} home={home} />;
  if (tab === "state") return <State key={detail} job={job} id={Number(detail)} />;
  if (tab === "timeline") return <Timeline job={job} isNamed={isNamed} />;
  if (tab === "logs") return <Logs job={job} />;
  if (tab === "rows") return <RowSample job={job} home={home} place={detail} />;
  if (tab === "configuration") return <Configuration job={job} />;
  if (tab === "dead-letters") return <DeadLetters job={job} isNamed={isNamed} />;
  if (tab === "data-sets") return <DataSets job={job.summary.job_id} />;
  if (tab === "rules") return <Rules job={job} />;
  if (tab === "definition") return <JobText path={`/api/jobs/${job.summary.job_id}/document`} title="As submitted" name={job.summary.name} />;
  if (tab === "edit" && canStartAgain(job)) return <Lazy key="edit" load={() => import("../editor/job")} show={({ StartAgain }) => <StartAgain job={job} />} />;
  if (!live || !["map", "live"].includes(tab)) return <Empty title="The job has no such page" />;
  if (job.summary.ended_at_unix_ms) {
    return <Empty title="The job has ended">Live rows exist only while it runs. <a href="#/jobs">Show all jobs</a></Empty>;
  }
  if (tab === "live") return <LiveTable key={live.operator} job={job} sink={live} />;
  return <Lazy load={() => import("../map/page")} show={({ MapPage }) => <MapPage key={live.operator} job={job} sink={live} />} />;
}

function revisionText(name: string, number: number): JSX.Element {
  return <JobText key={number} path={revisionPath(name, number)} title={`Revision ${number}`} name={name} />;
}

/** The tabs that need no run. */
function namedTab(named: NamedJob, [tab, detail]: string[]): JSX.Element | null {
  if (tab === "revisions") return <Revisions named={named} chosen={Number(detail)} />;
  if (tab === "definition") return revisionText(named.name, named.revision || named.target_revision);
  if (tab !== "edit") return null;
  return <Lazy load={() => import("../editor/job")} show={({ EditRevision }) => <EditRevision key={detail} named={named} chosen={Number(detail)} />} />;
}

function Tabs({ job, isNamed, home, tab }: { job: Job | null; isNamed: boolean; home: string; tab: string[] }): JSX.Element {
  const isOperator = may(useCaller(), "OPERATOR");
  const sinks = job?.live_sinks ?? [];
  const maps = sinks.filter((sink) => sink.position.length > 0);
  const tabs = [
    ["", "Overview"],
    ...maps.map(({ operator }, at) => [at ? `map/${operator}` : "map", maps.length > 1 ? `Map: ${operator}` : "Map"]),
    ...sinks.filter((sink) => !maps.includes(sink)).map(({ operator }) => [`live/${operator}`, sentence(operator.replaceAll("_", " "))]),
    ...(job && hasKind(job, "rules") ? [["rules", "Rules"]] : []),
    ...["timeline", "logs", "rows", "dead-letters", "checkpoints", "state", "data-sets", "definition", ...(isNamed ? ["revisions"] : []), "configuration"]
      .map((path) => [path, sentence(path.replace("-", " "))]),
  ].filter(([path]) => isOperator || !OF_OPERATORS.includes(path.split("/")[0]));
  const current = tabs.some(([path]) => path === tab.join("/")) ? tab.join("/") : tab[0] === "edit" ? "definition" : tab[0];
  return (
    <nav class="tabs" aria-label="Pages of the job">
      {tabs.map(([path, label]) => <a href={`${home}/${path}`} aria-current={path === current ? "page" : undefined}>{label}</a>)}
    </nav>
  );
}

/** Whether the cause of the last restart still explains how the job is doing. */
function isTroubledByRestart({ summary, vitals, failure, last_restart_cause: cause }: Job, nowUnixMs: number): boolean {
  if (!cause || failure || summary.ended_at_unix_ms !== 0 || vitals.health === "GOOD") return false;
  const isRecent = nowUnixMs - cause.failed_at_unix_ms < RECENT_RESTART_MS;
  return isRecent || summary.running_task_count === 0 || vitals.findings.some(({ kind }) => kind === "repeated-failures");
}

/** Under a name, the page follows the job from run to run. Under an id it shows that run. */
export function JobPage({ idOrName, live, tab }: { idOrName: string; live: Live; tab: string[] }): JSX.Element {
  const { caller, connection } = useContext(Session);
  const isId = /^[0-9a-f]{32}$/.test(idOrName);
  const { data: named, error, status: answered } = useFetch<NamedJob>(isId ? null : namedPath(idOrName), 1000);
  const plainId = useFetch<Job>(answered === 404 && !named ? `/api/jobs/${idOrName}` : null).data?.summary.job_id;
  useLayoutEffect(() => void (plainId && location.replace(["#/jobs", plainId, ...tab].join("/"))), [plainId]);
  const id = isId ? idOrName : named?.job_id || undefined;
  useLayoutEffect(() => {
    connection.watchJob(id);
    return () => connection.watchJob(undefined);
  }, [id]);
  const job = id && !live.refusal && live.update?.job?.summary.job_id === id ? inCluster(live.update.job, live.update) : null;
  const namesake = useFetch<NamedJob>(isId && job ? namedPath(nameFor(job.summary)) : null).data;
  const name = job?.summary.name ?? idOrName;
  useTitle(name);
  const [status, refusal] = named ? [statusOf(named, job), error] : [job && statusOfRun(job), error ?? live.refusal];
  if (!status) return refusal ? <><h1>Job</h1><Problem>{refusal}</Problem></> : <Loading />;
  const [isOperator, home, now] = [may(caller, "OPERATOR"), `#/jobs/${idOrName}`, live.update?.now_unix_ms ?? 0];
  const ran = namesake?.revisions.find(({ job_id }) => job_id === id);
  const failed = named?.revisions.slice(0, 1).find((newest) => newest.status === "FAILED" && newest.job_id);
  const content = (): JSX.Element => {
    if (!isOperator && OF_OPERATORS.includes(tab[0])) return <NeedsRole role="operator" />;
    const own = named ? namedTab(named, tab) : ran && tab[0] === "definition" && revisionText(name, ran.number);
    if (own) return own;
    if (job) return <RunTab key={id} job={job} isNamed={!isId} samples={live.samples} now={now} home={home} tab={tab} />;
    return !id ? <Empty title="The job has not run yet" /> : live.refusal ? <Empty title="Its run is not known">{sentence(live.refusal)}</Empty> : <Loading />;
  };
  const age = job && duration((job.summary.ended_at_unix_ms || now) - job.summary.submitted_at_unix_ms);
  const edit = named ? "Edit" : job && canStartAgain(job) && !namesake && "Start again";
  return (
    <>
      <div class="title">
        <h1>{name}</h1>
        <Badge health={status.health}>{status.state}</Badge>
        <span class="muted">
          {named ? `Revision ${named.revision || named.target_revision}` : <code>{id}</code>}
          {job && ` · ${age} · ${plural(job.restart_count, "restart")}`}
        </span>
        {isOperator && (
          <div class="buttons">
            {edit && tab[0] !== "edit" && <a class="button" href={`${home}/edit`}>{edit}</a>}
            {job && <Orders job={job} isNamed={!isId} />}
            {named && job && <Reread named={named} job={job} />}
            {named && <NamedOrders named={named} />}
          </div>
        )}
      </div>
      {refusal && !live.outage && <Problem>{refusal}</Problem>}
      <div class={`notice diagnosis ${status.health.toLowerCase()}`}>
        <Said text={status.diagnosis} />.
        {named?.alarm && <p role="alert"><Said text={named.alarm} />. {failed && failed.job_id !== id && <a href={`#/jobs/${failed.job_id}`}>Open the run of revision {failed.number}</a>}</p>}
        {job?.failure && <p>{!named?.alarm.includes(job.failure.code) && `${sentence(job.failure.chain.join(": "))}. `}What to do: <ErrorCode code={job.failure.code} /></p>}
        {job?.last_restart_cause && isTroubledByRestart(job, now) && (
          <p>What to do: <ErrorCode code={job.last_restart_cause.code} /></p>
        )}
        {named?.owner && <p>A controller manages this job, and may undo what is changed here.</p>}
        {namesake && <p>{ran ? `This is a run of revision ${ran.number} of` : "See also"} the named job <a href={`#/jobs/${namesake.name}`}>{namesake.name}</a>.</p>}
      </div>
      {named?.rebuild && <Progress name={named.name} rebuild={named.rebuild} now={now} />}
      <Tabs job={job} isNamed={!isId} home={home} tab={tab} />
      {content()}
    </>
  );
}

// Which jobs write and read each topic, table and directory.
import type { JSX } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";
import { NAMED_JOBS, type NamedJob, type Summary } from "./api";
import { count } from "./format";
import { Badge, Card, Confined, Empty, Loading, Problem, Table, useFetch, useTitle } from "./parts";

interface Use { job: Summary; usage: "reads" | "looks-up" | "writes" | "dead-letters"; pattern: string }
interface DataSet { namespace: string; name: string; is_pattern: boolean; jobs: Use[] }

const PAUSE_MS = 3000;
const NOTES = { reads: "", writes: "", "looks-up": "lookup", "dead-letters": "dead letters" };

const isOutput = ({ usage }: Use): boolean => usage === "writes" || usage === "dead-letters";
const searchAddress = (search: string): string => `#/data-sets?${new URLSearchParams({ search })}`;
const searchOfAddress = (): string => new URLSearchParams(location.hash.replace(/^[^?]*/, "")).get("search") ?? "";

/** `own` is the id of the job whose page this is. */
function Jobs({ uses, named, own }: { uses: Use[]; named: NamedJob[]; own: string }): JSX.Element {
  const line = ({ job, usage, pattern }: Use): JSX.Element => {
    const of = named.find(({ job_id }) => job_id === job.job_id);
    const state = of && job.ended_at_unix_ms ? of.phase : job.state;
    return (
      <div class="use">
        {job.job_id === own ? <strong>This job</strong> : <a class="name" href={`#/jobs/${of?.name ?? job.job_id}/data-sets`}>{job.name}</a>}{" "}
        <span class="muted">{pattern ? <>by <code>{pattern}</code></> : NOTES[usage]}</span>{" "}
        {state !== "RUNNING" && <Badge health={state === "FAILED" ? "BAD" : job.ended_at_unix_ms ? "ENDED" : "WARNING"}>{state}</Badge>}
      </div>
    );
  };
  return uses.length ? <>{uses.map(line)}</> : <span class="muted">–</span>;
}

/** Those of one job, or all that match a search. */
export function DataSets({ job = "", search = "" }: { job?: string; search?: string }): JSX.Element {
  const { data, error } = useFetch<{ data_sets: DataSet[]; omitted_count: number }>(`/api/data-sets?${new URLSearchParams({ job, search })}`, PAUSE_MS);
  const named = useFetch<{ jobs: NamedJob[] }>(NAMED_JOBS, PAUSE_MS).data?.jobs ?? [];
  if (error) return <Problem>{error}</Problem>;
  if (!data) return <Loading />;
  const rows = data.data_sets.map(({ namespace, name, is_pattern, jobs }) => [
    <span><a class="name" href={searchAddress(`${namespace} ${name}`)}>{name}</a> {is_pattern && <span class="muted">pattern</span>}</span>,
    <code>{namespace}</code>,
    <Jobs uses={jobs.filter(isOutput)} named={named} own={job} />,
    <Jobs uses={jobs.filter((use) => !isOutput(use))} named={named} own={job} />,
  ]);
  const none = search ? "No data set matches" : job ? "No data set of this job is known" : "No job reads or writes a data set";
  return (
    <>
      <Confined>Others may use these data sets too.</Confined>
      {data.omitted_count > 0 && <div class="notice warning">{count(data.omitted_count)} more are not shown. A search finds them.</div>}
      <Card title="Topics, tables and files">
        {rows.length ? <div class="data-sets"><Table label="Data sets" columns={["Name", "System", "Written by", "Read by"]} rows={rows} /></div> : <Empty title={none} />}
      </Card>
    </>
  );
}

export function DataSetsPage(): JSX.Element {
  useTitle("Data sets");
  const [search, setSearch] = useState(searchOfAddress);
  useLayoutEffect(() => {
    const follow = (): void => setSearch(searchOfAddress());
    addEventListener("hashchange", follow);
    return () => removeEventListener("hashchange", follow);
  }, []);
  const type = (text: string): void => {
    setSearch(text);
    history.replaceState(null, "", searchAddress(text));
  };
  return (
    <>
      <div class="title">
        <h1>Data sets</h1>
        <input type="search" size={32} aria-label="Search data sets" placeholder="Search by name, system or job" value={search} onInput={(event) => type(event.currentTarget.value)} />
      </div>
      <DataSets search={search} />
    </>
  );
}

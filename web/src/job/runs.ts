// The details of several runs, for what only their timelines tell.
import { useEffect, useState } from "preact/hooks";
import { request, type Job, type Summary } from "../api";

export interface Runs { runs: Job[]; missingCount: number; isLoading: boolean }

/** Fetches the runs one after another, and anew when the state of one changes. */
export function useRuns(wanted: Summary[]): Runs {
  const [fetched, setFetched] = useState<Record<string, Job | null>>({});
  useEffect(() => {
    const leaving = new AbortController();
    const fetchAll = async (): Promise<void> => {
      for (const { job_id } of wanted) {
        if (fetched[job_id]?.summary.ended_at_unix_ms) continue;
        const job = await request<Job>("GET", `/api/jobs/${job_id}`, undefined, leaving.signal).catch(() => null);
        if (leaving.signal.aborted) return;
        setFetched((before) => ({ ...before, [job_id]: job }));
      }
    };
    void fetchAll();
    return () => leaving.abort();
  }, [wanted.map(({ job_id, state }) => `${job_id} ${state}`).join()]);
  const found = wanted.map(({ job_id }) => fetched[job_id]);
  return { runs: found.filter((job) => !!job), missingCount: found.filter((job) => job === null).length, isLoading: wanted.some(({ job_id }) => !(job_id in fetched)) };
}

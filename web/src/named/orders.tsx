// Suspends, resumes, repeats and deletes a named job.
import type { JSX } from "preact";
import { NAMED_JOBS, namedPath, request, revisionPath, type JobDocument, type NamedJob } from "../api";
import { navigateFromHere } from "../navigation";
import { Confirm, useFetch } from "../parts";
import { Review } from "./review";
import { hasRun } from "./status";

function RunAgain({ named: { name, target_revision: number } }: { named: NamedJob }): JSX.Element {
  const { data, isStale } = useFetch<JobDocument>(revisionPath(name, number));
  return !data || isStale ? <></> : (
    <Review label="Run again" title={`Run ${name} again?`} confirm="Run again" path={NAMED_JOBS} body={{ ...data, name, fresh: true }} after={data}>
      <p>The job has finished, and has no state. It reads its input from the start, so appending sinks get its rows a second time.</p>
    </Review>
  );
}

export function NamedOrders({ named }: { named: NamedJob }): JSX.Element {
  const { name, phase, state_path: state } = named;
  const order = (verb: string) => (): Promise<void> => request("POST", `${namedPath(name)}/${verb}`).then(() => {});
  const remove = async (form: FormData): Promise<void> => {
    const navigate = navigateFromHere();
    await request("DELETE", `${namedPath(name)}?purge=${form.has("purge")}`);
    navigate("#/jobs");
  };
  const [resume, isDeleted] = [phase === "FAILED" ? "Start again" : "Resume", phase === "DELETED"];
  return (
    <>
      <Confirm isOffered={hasRun(named)} label="Suspend" title={`Suspend ${name}?`} confirm="Suspend job" act={order("suspend")}>
        <p>The job stops at a checkpoint, publishes its output and frees its slots. It keeps its state.</p>
      </Confirm>
      <Confirm isOffered={["SUSPENDED", "FAILED"].includes(phase)} label={resume} title={`Start ${name} again?`} confirm={resume} act={order("resume")}>
        {state ? <p>Revision {named.target_revision} goes on from <code>{state}</code></p> : (
          <label class="check"><input type="checkbox" required /> The job has no checkpoint. Start it without state.</label>
        )}
      </Confirm>
      {phase === "FINISHED" && <RunAgain named={named} />}
      <Confirm label={isDeleted ? "Purge" : "Delete"} title={`Delete ${name}?`} confirm="Delete job" isDangerous act={remove}>
        {!isDeleted && <p>The job stops at a checkpoint. Applying it again goes on from there.</p>}
        <label class="check"><input type="checkbox" name="purge" required={isDeleted} /> Remove its state and revisions for good</label>
      </Confirm>
    </>
  );
}

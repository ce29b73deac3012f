// Suspends, resumes and deletes a named job.
import type { JSX } from "preact";
import { namedPath, request, type NamedJob } from "../api";
import { navigateFromHere } from "../navigation";
import { Confirm } from "../parts";
import { hasRun } from "./status";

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
      <Confirm label={isDeleted ? "Purge" : "Delete"} title={`Delete ${name}?`} confirm="Delete job" isDangerous act={remove}>
        {!isDeleted && <p>The job stops at a checkpoint. Applying it again goes on from there.</p>}
        <label class="check"><input type="checkbox" name="purge" required={isDeleted} /> Remove its state and revisions for good</label>
      </Confirm>
    </>
  );
}

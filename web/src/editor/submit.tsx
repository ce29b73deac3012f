// The editor of job files: all problems in place, the plan as a graph, and submission.
import { yaml } from "@codemirror/lang-yaml";
import type { JSX } from "preact";
import { NAMED_JOBS } from "../api";
import { useDraft } from "../drafts";
import { Graph } from "../job/graph";
import { Review } from "../named/review";
import { navigateFromHere } from "../navigation";
import { Card, Field, useTitle } from "../parts";
import { Editor, useEditor, type Locate } from "./code";
import { JOB_FILE } from "./examples";
import { Repeated, StillRunning, useStart } from "./start";

const SUBMIT = "/api/jobs";

/** A problem names an operator and a field, or a line where the text is no YAML. */
export const locate: Locate = ({ operator, field, reason }, text) => {
  const [all, line] = [text.toString(), Number(`${field} ${reason}`.match(/(?:line |job\.yaml:)(\d+)/)?.[1])];
  const uids = [...all.matchAll(/\buid["']?\s*:\s*["']?([\w-]+)/g)];
  const own = uids.findIndex((uid) => uid[1] === operator.split("~")[0]);
  if (own < 0 && line >= 1) return text.line(Math.min(line, text.lines)).from;
  const end = own < 0 ? all.length : (uids[own + 1]?.index ?? all.length);
  let at = own < 0 ? null : uids[own].index;
  for (const name of field.match(/[\w-]+/g) ?? []) {
    const found = all.slice(at ?? 0, end).search(new RegExp(`\\b${name}["']?\\s*:`));
    if (found >= 0) at = (at ?? 0) + found;
  }
  return at;
};

export function readParameters(text: string): Record<string, string> {
  return Object.fromEntries(text.split("\n").filter((line) => line.trim()).map((line) => [line.split("=")[0].trim(), line.split("=").slice(1).join("=").trim()]));
}

export function SubmitPage(): JSX.Element {
  useTitle("Submit");
  const [parameters, setParameters] = useDraft("parameters of the job file");
  const [restorePath, setRestorePath] = useDraft("savepoint of the job file");
  const starting = useStart(SUBMIT);
  const run = async (): Promise<void> => {
    const navigate = navigateFromHere();
    const answer = await starting.start({ text: editing.text, parameters: readParameters(parameters), restore_path: restorePath.trim() });
    if (!answer) return;
    editing.setVerdict(answer.verdict);
    if (answer.isNew) navigate(`#/jobs/${answer.verdict.results[0].job_id}`);
  };
  const check: [string, object] = ["/api/check", { parameters: readParameters(parameters) }];
  const editing = useEditor({ name: "Job file", initial: JOB_FILE, language: yaml(), locate, check, run });
  const declared = { language: "yaml", text: editing.text, parameters: readParameters(parameters) };
  return (
    <>
      <div class="title">
        <h1>Submit a job file</h1>
        <div class="buttons">
          <input type="file" aria-label="Open a job file" accept=".yaml,.yml,.json" onChange={(event) => event.currentTarget.files?.[0]?.text().then(editing.replace)} />
          <Review label="Apply" title="Apply the file as a named job?" confirm="Apply" path={NAMED_JOBS} body={{ ...declared, restore_path: restorePath.trim() }} after={declared}>
            <StillRunning path={SUBMIT} />
          </Review>
          <button class="primary" disabled={starting.isBusy} onClick={run}>{starting.isBusy ? "Submitting…" : "Submit"}</button>
        </div>
      </div>
      <Repeated starting={starting} run={run} />
      <div class="beside">
        <div><Editor editing={editing} /></div>
        <div class="card options">
          <Field label="Parameters" hint="One NAME=VALUE per line, for ${NAME} in the text or a configuration key. Paths are those of the workers.">
            <textarea rows={6} spellcheck={false} value={parameters} onInput={(event) => setParameters(event.currentTarget.value)} />
          </Field>
          <Field label="Start from a savepoint" hint="Its directory. Empty to start without state.">
            <input value={restorePath} onInput={(event) => setRestorePath(event.currentTarget.value)} />
          </Field>
        </div>
      </div>
      {editing.verdict?.plans.map((plan) => <Card title="Plan"><Graph plan={plan} /></Card>)}
    </>
  );
}

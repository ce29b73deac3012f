// Edits the text of a job: for the next revision of a named job, or to start an ended job again under a name.
import { yaml } from "@codemirror/lang-yaml";
import type { ComponentChildren, JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { NAMED_JOBS, revisionPath, type Job, type JobDocument, type NamedJob } from "../api";
import { recall, remember, useDraft } from "../drafts";
import { sentence } from "../format";
import { Graph } from "../job/graph";
import { Review } from "../named/review";
import { nameFor } from "../named/status";
import { parameterLines, spelled } from "../named/text";
import { Card, Empty, Field, Loading, useFetch } from "../parts";
import { Editor, useEditor } from "./code";
import { locate as locateInScript, useSql } from "./sql";
import { locate as locateInFile, readParameters } from "./submit";

interface Props {
  /** Of the text that is edited. */
  path: string;
  /** The name of its draft. */
  draft: string;
  /** What stands beside the text, with the button that applies it. */
  options(edited: JobDocument): ComponentChildren;
}

/** The drafts that an edit of a document consists of. */
const partsOf = (draft: string): [text: string, parameters: string] => [draft, `parameters of ${draft}`];
const isEdited = (draft: string): boolean => partsOf(draft).some((part) => recall(part) !== undefined);

/** A name that was purged and applied again has the same numbers, but not the same times. */
function draftOf({ name, revisions }: NamedJob, number: number): string {
  return `${revisionPath(name, number)} of ${revisions.find((one) => one.number === number)?.applied_at_unix_ms}`;
}

function Loaded({ draft, options, original }: Props & { original: JobDocument }): JSX.Element {
  const [lines, setLines] = useDraft(partsOf(draft)[1], parameterLines(original.parameters));
  const parameters = readParameters(lines);
  for (const [name, value] of Object.entries(original.parameters)) if (parameters[name] === spelled(value)) parameters[name] = value;
  const sql = useSql();
  const [language, locate, check] = original.language === "sql" ? [sql.language, locateInScript, "/api/sql/check"] : [yaml(), locateInFile, "/api/check"];
  const editing = useEditor({ name: "Text of the job", draft, initial: original.text, language, locate, check: [check, { parameters }], run() {} });
  sql.learn(editing.verdict);
  return (
    <>
      <div class="beside">
        <div><Editor editing={editing} /></div>
        <div class="card options">
          {options({ language: original.language, text: editing.text, parameters })}
          <Field label="Parameters" hint="One NAME=VALUE per line, for ${NAME} in the text or a configuration key.">
            <textarea rows={3} spellcheck={false} value={lines} onInput={(event) => setLines(event.currentTarget.value)} />
          </Field>
          {editing.text !== original.text && <p>The text is edited. <button class="link" onClick={() => editing.replace(original.text)}>Undo all edits</button></p>}
        </div>
      </div>
      {editing.verdict?.plans.map((plan) => <Card title="Plan"><Graph plan={plan} /></Card>)}
    </>
  );
}

function DocumentEditor(props: Props): JSX.Element {
  const { data, error } = useFetch<JobDocument>(props.path);
  return data ? <Loaded {...props} original={data} /> : error ? <Empty title="The text cannot be edited">{sentence(error)}</Empty> : <Loading />;
}

export function EditRevision({ named, chosen }: { named: NamedJob; chosen: number }): JSX.Element {
  const { name, target_revision: target, revisions: [newest] } = named;
  // An edit that was begun goes on, although another revision was applied since.
  const [number] = useState(() => chosen || (named.revisions.find((one) => isEdited(draftOf(named, one.number)))?.number ?? target));
  const [draft] = useState(draftOf(named, number));
  const [base, setBase] = useState(() => (isEdited(draft) && recall<number>(`base of ${draft}`)) || newest.number);
  useEffect(() => remember(`base of ${draft}`, base), [base]);
  const options = (edited: JobDocument): JSX.Element => (
    <>
      <p>You are editing revision {number}. The review shows what becomes of the state before anything changes.</p>
      {number !== target && <a href={`#/jobs/${name}/edit/${target}`}>Edit revision {target} instead</a>}
      <Review label="Review and apply" title={`Apply this to ${name}?`} confirm="Apply" path={NAMED_JOBS} body={{ ...edited, name, base_revision: base }} after={edited}
        done={() => partsOf(draft).forEach((part) => remember(part, undefined))} />
    </>
  );
  return (
    <>
      {newest.number !== base && (
        <div class="notice warning" role="alert">
          Revision {newest.number} was applied by {newest.applied_by} while you were editing.{" "}
          <button class="link" onClick={() => setBase(newest.number)}>Let my text replace it</button>
        </div>
      )}
      <DocumentEditor path={revisionPath(name, number)} draft={draft} options={options} />
    </>
  );
}

export function StartAgain({ job: { summary, retained } }: { job: Job }): JSX.Element {
  const kept = retained?.savepoint || retained?.checkpoints.at(-1) || "";
  const source = `/api/jobs/${summary.job_id}/document`;
  const [name, setName] = useDraft(`name of ${source}`, nameFor(summary));
  const [path, setPath] = useDraft(`savepoint of ${source}`, kept);
  const options = (edited: JobDocument): JSX.Element => (
    <>
      <Field label="Name" hint="It becomes a named job."><input defaultValue={name} onInput={(event) => setName(event.currentTarget.value.trim())} /></Field>
      <Field label="Start from" hint={kept ? `The job's last ${retained?.savepoint ? "savepoint" : "checkpoint"}, or another.` : "The job has left no state. Name a savepoint, if it has one."}>
        <input defaultValue={path} onInput={(event) => setPath(event.currentTarget.value.trim())} />
      </Field>
      <Review label="Review and start" title={`Start ${name}?`} confirm="Start job" isNew path={NAMED_JOBS} body={{ ...edited, name, restore_path: path }} after={edited}>
        {path ? <p>It goes on from <code>{path}</code></p> : (
          <div class="notice warning">
            Its sources begin at their configured start, so rows can repeat or be missed.
            <label class="check"><input type="checkbox" required /> Start without state</label>
          </div>
        )}
      </Review>
    </>
  );
  return <DocumentEditor path={source} draft={source} options={options} />;
}

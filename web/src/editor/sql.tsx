// The SQL editor: completion, problems at their lines, the plan as a graph, and results that update.
import type { Completion, CompletionContext, CompletionResult } from "@codemirror/autocomplete";
import { SQLDialect, sql } from "@codemirror/lang-sql";
import type { Extension } from "@codemirror/state";
import type { JSX } from "preact";
import { useRef, useState } from "preact/hooks";
import { NAMED_JOBS, type StatementResult, type Verdict } from "../api";
import { SQL_DRAFT } from "../drafts";
import { Graph } from "../job/graph";
import { Review } from "../named/review";
import { Card, Rows, useFetch, useTitle } from "../parts";
import { Editor, useEditor, type Locate } from "./code";
import { SCRIPTS } from "./examples";
import { QueryResult } from "./result";
import { Repeated, StillRunning, useStart } from "./start";

const RUN = "/api/sql/run";

interface Setting { name: string | null; sql: string | null; help: string }
interface Connector { name: string; sql: boolean; help: string; options: Setting[]; source?: { settings: Setting[] }; sink?: { settings: Setting[] } }
interface Words { functions: string[]; connectors: Connector[] }

const FLINK = SQLDialect.define({
  keywords: "all and as asc between by case cast create cross cumulate day define desc describe descriptor distinct drop else end " +
    "enforced except execute exists explain filter for from full functions group having hop hour if in inner insert intersect " +
    "interval into is join key left like limit match_recognize measures metadata minute not of on or order outer over partition " +
    "pattern preceding primary range reset right rows second select session set show statement system_time table tables " +
    "temporary then tumble unbounded union unnest values view watermark when where with within",
  types: "array bigint boolean bytes date decimal double float int map row smallint string time timestamp timestamp_ltz tinyint varchar",
  identifierQuotes: "`",
});

export const locate: Locate = ({ line, column }, text) =>
  line < 1 || line > text.lines ? null : Math.min(text.line(line).from + Math.max(column - 1, 0), text.line(line).to);

/** Within quotes, the connectors or the options of the statement's connector; elsewhere names and functions. */
function complete(context: CompletionContext, words: Words | null, names: string[]): CompletionResult | null {
  const before = context.state.sliceDoc(0, context.pos);
  const statement = before.slice(before.lastIndexOf(";") + 1).replace(/--.*\n/g, "");
  const isQuoted = statement.split("'").length % 2 === 0;
  const word = context.matchBefore(isQuoted ? /[\w.-]*/ : /\w*/)!;
  if (!isQuoted && !word.text && !context.explicit) return null;
  const connectors = words?.connectors.filter(({ sql }) => sql) ?? [];
  let options: Completion[];
  if (!isQuoted) {
    const functions = (words?.functions ?? []).map((label) => ({ label, type: "function" }));
    options = [...names.map((label) => ({ label, type: "variable", boost: 1 })), ...functions];
  } else if (/'connector'\s*=\s*'[\w-]*$/.test(statement)) {
    options = connectors.map(({ name, help }) => ({ label: name, info: help }));
  } else {
    const own = connectors.find(({ name }) => name === statement.match(/'connector'\s*=\s*'([\w-]+)'/)?.[1]);
    const settings = [...(own?.options ?? []), ...(own?.source?.settings ?? []), ...(own?.sink?.settings ?? [])];
    const isKey = /\bWITH\b/i.test(statement) && /[(,]\s*'[\w.-]*$/.test(statement);
    // A setting for which Flink has no option is written with a prefix.
    const helps = new Map([["connector", ""], ...settings.map(({ name, sql, help }): [string, string] => [sql ?? `weir.${name}`, help])]);
    options = isKey ? [...helps].map(([label, info]) => ({ label, info, type: "property" })) : [];
  }
  return { from: word.from, options };
}

/** SQL with completion, which learns the names of a script from its checks. */
export function useSql(): { language: Extension; learn(verdict: Verdict | null): void } {
  const known = useRef<{ words: Words | null; names: string[] }>({ words: null, names: [] }).current;
  known.words = useFetch<Words>("/api/sql/words").data;
  const autocomplete = (context: CompletionContext): CompletionResult | null => complete(context, known.words, known.names);
  return {
    language: [sql({ dialect: FLINK, upperCaseKeywords: true }), FLINK.language.data.of({ autocomplete })],
    // A script is wrong while it is typed, so the names are those of the last right one.
    learn: (verdict) => void (verdict?.names.length && (known.names = verdict.names)),
  };
}

const isSilent = ({ job_id, columns, text }: StatementResult): boolean => !job_id && !columns.length && !text.includes("\n");

function Outcome({ result }: { result: StatementResult }): JSX.Element {
  if (result.result_uri) return <QueryResult key={result.job_id} query={result} />;
  if (result.job_id) return <div class="notice good" role="status">A job was started. <a href={`#/jobs/${result.job_id}`}>Open it</a></div>;
  if (result.columns.length) return <Card title="Result"><Rows label="Result" columns={result.columns} rows={result.rows} /></Card>;
  return result.text.includes("\n") ? <Card title="Result"><pre tabIndex={0}>{result.text}</pre></Card> : <></>;
}

export function SqlPage(): JSX.Element {
  useTitle("SQL");
  const { language, learn } = useSql();
  const [results, setResults] = useState<StatementResult[]>([]);
  const starting = useStart(RUN);
  const run = async (): Promise<void> => {
    setResults([]);
    const verdict = (await starting.start({ text: editing.text }))?.verdict;
    if (!verdict) return;
    editing.setVerdict(verdict);
    setResults(verdict.results.filter((result) => !verdict.problems.length || !isSilent(result)));
  };
  const editing = useEditor({ name: SQL_DRAFT, initial: Object.values(SCRIPTS)[0], language, locate, check: ["/api/sql/check", {}], run });
  learn(editing.verdict);
  const script = { language: "sql", text: editing.text, parameters: {} };
  const outcomes = results.filter(({ job_id }) => !starting.repeated.includes(job_id ?? ""));
  const isOnlyDone = results.length > 0 && results.every(isSilent);
  return (
    <>
      <div class="title">
        <h1>SQL</h1>
        <span class="muted">Each run is a new session; USE CATALOG cluster keeps tables and views. Ctrl-Space completes, and Ctrl-Enter runs.</span>
        <div class="buttons">
          <select aria-label="Examples" value="" onChange={(event) => editing.replace(SCRIPTS[event.currentTarget.value])}>
            <option value="" disabled>Examples</option>
            {Object.keys(SCRIPTS).map((name) => <option>{name}</option>)}
          </select>
          <Review label="Apply" title="Apply the script as a named job?" confirm="Apply" path={NAMED_JOBS} body={script} after={script}><StillRunning path={RUN} /></Review>
          <button class="primary" disabled={starting.isBusy} onClick={run}>{starting.isBusy ? "Starting…" : "Run"}</button>
        </div>
      </div>
      <Editor editing={editing} />
      <Repeated starting={starting} run={run} />
      {outcomes.map((result) => <Outcome result={result} />)}
      {isOnlyDone && <div class="notice" role="status">The statements were carried out. Only those in the catalog cluster last. A SELECT or an INSERT starts a job.</div>}
      {editing.verdict?.plans.map((plan, at, all) => <Card title={all.length > 1 ? `Plan of job ${at + 1}` : "Plan"}><Graph plan={plan} /></Card>)}
    </>
  );
}

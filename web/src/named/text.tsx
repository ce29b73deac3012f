// The text of a job, and the differences between two texts.
import { structuredPatch } from "diff";
import type { JSX } from "preact";
import { useMemo } from "preact/hooks";
import type { JobDocument } from "../api";
import { sentence } from "../format";
import { Card, Empty, Loading, save, Table, useFetch } from "../parts";

/** Beyond so many changed lines, comparing would freeze the tab. */
const CHANGES_MAX = 2000;

/** A value that a line cannot hold as it is stands in quotes. */
export const spelled = (value: string): string => (/^\s|\s$|[\r\n]/.test(value) ? JSON.stringify(value) : value);

export function parameterLines(parameters: Record<string, string>): string {
  return Object.entries(parameters).map(([name, value]) => `${name}=${spelled(value)}`).sort().join("\n");
}

export function JobText({ path, title, name }: { path: string; title: string; name: string }): JSX.Element {
  const { data, error } = useFetch<JobDocument>(path);
  if (!data) return <Card title={title}>{error ? <Empty title="The text cannot be shown">{sentence(error)}</Empty> : <Loading />}</Card>;
  const parameters = Object.entries(data.parameters).sort().map((pair) => pair.map((text) => <code>{text}</code>));
  return (
    <Card title={title} aside={<button onClick={() => save(name, data.language === "sql" ? "sql" : "yaml", data.text)}>Download</button>}>
      <pre tabIndex={0}>{data.text}</pre>
      {parameters.length > 0 && <Table label="Parameters" columns={["Parameter", "Value"]} rows={parameters} />}
    </Card>
  );
}

function changes(before: string, after: string, place: (line: number) => string): JSX.Element[] {
  // The editor changes the line ends of a file from Windows.
  const [old, next] = [before, after].map((text) => text && `${text.replaceAll("\r\n", "\n").trimEnd()}\n`);
  const patch = structuredPatch("", "", old, next, "", "", { context: 3, maxEditLength: CHANGES_MAX });
  if (!patch) return [<span class="place">More than {CHANGES_MAX} lines differ</span>];
  const line = (text: string): JSX.Element => (text[0] === "+" ? <ins>{text}</ins> : text[0] === "-" ? <del>{text}</del> : <span>{text}</span>);
  return patch.hunks.flatMap(({ newStart, lines }) => [<span class="place">{place(newStart)}</span>, ...lines.map(line)]);
}

/** Each side is a document, or the path of one. */
export function Differences({ before, after }: { before: string; after: string | JobDocument }): JSX.Element {
  const [first, second] = [useFetch<JobDocument>(before), useFetch<JobDocument>(typeof after === "string" ? after : null)];
  const [old, next, error] = [first.data, typeof after === "string" ? second.data : after, first.error ?? second.error];
  const lines = useMemo(() => old && next && [
    ...changes(old.text, next.text, (line) => `Line ${line}`),
    ...changes(parameterLines(old.parameters), parameterLines(next.parameters), () => "Parameters"),
  ], [old, next?.text, JSON.stringify(next?.parameters)]);
  if (error) return <Empty title="The texts cannot be compared">{sentence(error)}</Empty>;
  if (!lines) return <Loading />;
  return <pre class="differences" tabIndex={0}>{lines.length ? lines : <span class="place">The text and the parameters are the same</span>}</pre>;
}

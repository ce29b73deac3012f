// What flows through a job: figures, the graph, one vertex in detail, and the last hour.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { may, type Job, type Sample, type Scaling, type UntimelyKey, type Vertex } from "../api";
import { withControls } from "../controls";
import { bytes, compact, count, duration, percent, plural, rate, sentence, time } from "../format";
import { Card, Figures, Meter, Said, Table, useCaller } from "../parts";
import { Chart } from "./chart";
import { hasCounts } from "./facts";
import { Graph, hasOperator } from "./graph";
import { placeOf, placeOfEdge } from "./inspect";

/** How far the busiest subtask is above the mean. */
function skew(vertex: Vertex): string {
  const rates = vertex.subtasks.map(({ rates }) => Math.max(rates?.records_in_per_s[0] ?? 0, rates?.records_out_per_s[0] ?? 0));
  const mean = rates.reduce((sum, rate) => sum + rate, 0) / rates.length;
  return rates.length > 1 && mean > 0 ? ` · skew ${percent(Math.max(...rates) / mean - 1)}` : "";
}

/** `rows` is the address of the samples of rows, if they can be had. */
function VertexDetails({ vertex, rows, isCounted }: { vertex: Vertex; rows: string | null; isCounted: boolean }): JSX.Element {
  const of = (rates: number[] | undefined, at: number): string => (rates ? rate(rates[at]) : "–");
  const first = vertex.roles[0] === "source" ? "records_out_per_s" : "records_in_per_s";
  const most = Math.max(1, ...vertex.subtasks.map(({ rates }) => rates?.[first][0] ?? 0));
  return (
    <div class="pair">
      <Card title="Operators of the selected vertex">
        <Table label="Operators" columns={["Operator", "In#", "Out#", "Late#", "Bad#", "Watermark"]} rows={vertex.metrics.operators.map((one, at) => [
          <>{rows ? <a href={`${rows}/${placeOf(vertex, one.operator)}`} title="Sample its rows">{one.operator}</a> : one.operator} <span class="muted">{one.kind}</span></>,
          of(vertex.rates?.records_in_per_s, at),
          of(vertex.rates?.records_out_per_s, at),
          isCounted ? count(one.late_records) : "–",
          isCounted ? count(one.bad_records) : "–",
          <time>{time(one.watermark_out_unix_us / 1000)}</time>,
        ])} />
      </Card>
      <Card title="Its subtasks" aside={<span class="muted">{plural(vertex.parallelism, "subtask")}{skew(vertex)}</span>}>
        <Table label="Subtasks" columns={["Subtask", "Records", "Busy", "Backpressured", "State#"]} rows={vertex.subtasks.map(({ rates, ...one }) => [
          <span title={one.worker}>{one.subtask_index} <span class="muted">{one.state === "RUNNING" ? one.worker.slice(0, 11) : one.state.toLowerCase()}</span></span>,
          <Meter share={(rates?.[first][0] ?? 0) / most}>{of(rates?.[first], 0)}</Meter>,
          <Meter share={rates?.busy ?? 0}>{percent(rates?.busy ?? 0)}</Meter>,
          <Meter share={rates?.back_pressured ?? 0} tone="warning">{percent(rates?.back_pressured ?? 0)}</Meter>,
          isCounted ? bytes(one.metrics.state_bytes) : "–",
        ])} />
      </Card>
    </div>
  );
}

function Advice({ scaling: { parallelism, advised_parallelism: advised, reason, is_enabled, hot_key, warnings } }: { scaling: Scaling }): JSX.Element {
  return (
    <div class={advised > parallelism || hot_key ? "notice warning" : "notice"}>
      <strong>Scaling advice: {advised === parallelism ? `keep parallelism ${parallelism}` : `parallelism ${advised} in place of ${parallelism}`}.</strong>{" "}
      {[reason, ...warnings].map((text) => <><Said text={text} />. </>)}
      {hot_key && <>The hot key is <code>{hot_key}</code>. </>}
      The autoscaler is {is_enabled ? "on" : "off"}.
    </div>
  );
}

function UntimelyKeys({ keys }: { keys: UntimelyKey[] }): JSX.Element {
  const advice = keys.some(({ is_early }) => is_early) && <span class="muted"><code>max_future_skew</code> limits how early a kept record can be.</span>;
  return (
    <Card title="Keys with late or early records" aside={advice}>
      <Table label="Keys with late or early records" columns={["Key", "Records are", "At least#", "Operator"]} rows={keys.map((found) => [
        <code>{found.key}</code>,
        found.is_early ? "early" : "late",
        count(found.record_count),
        found.operator,
      ])} />
    </Card>
  );
}

export function Overview({ job, samples, now, home }: { job: Job; samples: Sample[]; now: number; home: string }): JSX.Element {
  const [chosen, choose] = useState<number | null>(null);
  const { vitals, vertices } = job;
  const failed = job.failure?.operator;
  const failedVertexId = vertices.find((vertex) => hasOperator(vertex, failed))?.vertex_id;
  const vertex = vertices.find(({ vertex_id }) => vertex_id === (chosen ?? failedVertexId ?? vitals.bottleneck_vertex_id)) ?? vertices[0];
  const checkpoint = job.checkpoints?.latest.find(({ status }) => status === "COMPLETED");
  const rows = may(useCaller(), "OPERATOR") && !job.summary.ended_at_unix_ms ? `${home}/rows` : null;
  const has = (field: keyof Sample): boolean => samples.some((sample) => sample[field] !== null);
  const isCounted = hasCounts(job);
  const cost = vitals.cpu_s_per_million_records;
  return (
    <>
      {job.risks.map((risk) => <div class="notice warning">{sentence(`${risk.operator && `${risk.operator}: `}${withControls(risk.reason)}`)}</div>)}
      <Figures all={[
        ["Records in", rate(vitals.records_in_per_s)],
        ["Records out", rate(vitals.records_out_per_s)],
        vitals.lag_ms === null ? ["Records read", isCounted ? count(job.source_records) : "unknown"] : ["Lag", duration(vitals.lag_ms)],
        ["Late · bad records", isCounted ? `${count(job.late_records)} · ${count(job.bad_records)}` : "unknown"],
        cost === null ? ["Cost", "–"] : ["Cost", compact(cost), "CPU-s per million records"],
        // A new leader knows only the ids of earlier checkpoints.
        !checkpoint?.triggered_at_unix_ms ? ["Last checkpoint", checkpoint ? "before the election" : "none"] : [
          "Last checkpoint",
          `${duration(now - checkpoint.triggered_at_unix_ms - checkpoint.duration_us / 1000)} ago`,
          `${bytes(checkpoint.bytes)} in ${duration(checkpoint.duration_us / 1000)}`,
        ],
      ]} />
      {vitals.scaling && <Advice scaling={vitals.scaling} />}
      {vitals.untimely_keys.length > 0 && <UntimelyKeys keys={vitals.untimely_keys} />}
      {vertex && (
        <>
          <Card title="Graph" aside={<span class="muted">Wide amber edges are backpressured. Select a vertex for its details{rows && ", or an edge or operator for its rows"}.</span>}>
            <Graph plan={job} selected={vertex.vertex_id} select={choose} bottleneck={vitals.bottleneck_vertex_id} failed={failed}
              linkOf={rows ? (edge) => `${rows}/${placeOfEdge(edge)}` : undefined} />
          </Card>
          <VertexDetails vertex={vertex} rows={rows} isCounted={isCounted} />
        </>
      )}
      {samples.length > 1 && (
        <div class="charts">
          <Chart key="records" title="Records per second" samples={samples} format={rate} series={[["In", "records_in_per_s"], ["Out", "records_out_per_s"]]} />
          {has("lag_ms") && <Chart key="lag" title="Lag" samples={samples} format={duration} series={[["Lag", "lag_ms"]]} />}
          {has("watermark_unix_ms") && (
            <>
              <Chart key="watermark" title="Watermark" samples={samples} format={time} isTime series={[["Watermark", "watermark_unix_ms"]]} />
              <Chart key="late" title="Late records" samples={samples} format={rate} series={[["Late", "late_records_per_s"]]} />
            </>
          )}
          {has("cpu_cores") && <Chart key="cpu" title="CPU cores in use" samples={samples} format={compact} series={[["Cores", "cpu_cores"]]} />}
          <Chart key="most" title="Most loaded task" samples={samples} format={percent} max={1} series={[["Busy", "busy"], ["Backpressured", "back_pressured"]]} />
          <Chart key="state" title="State in memory" samples={samples} format={bytes} series={[["State", "state_bytes"]]} />
        </div>
      )}
    </>
  );
}

export function Configuration({ job }: { job: Job }): JSX.Element {
  const rows = Object.entries(job.config).sort().map(([key, value]) => [<code>{key}</code>, value || <span class="muted">not set</span>]);
  return <Card title="Configuration in force"><Table label="Configuration" columns={["Key", "Value"]} rows={rows} /></Card>;
}

// A plan as a picture: a box for each chain of operators, with rates and backpressure on the edges.
import { Graph as Layout, layout } from "@dagrejs/dagre";
import type { JSX } from "preact";
import { useMemo } from "preact/hooks";
import type { Edge, Plan, Vertex } from "../api";
import { percent, rate } from "../format";

const [WIDTH, LINE, FOOT] = [220, 18, 40];
const [SHORT_CHAIN, OPERATORS_SHOWN] = [5, 8];
const MINOR_KINDS = ["project", "key_by", "union", "watermark", "current_watermark", "processing_time", "shift_time"];

type Point = { x: number; y: number };

export const hasOperator = (vertex: Vertex, uid?: string): boolean => vertex.metrics.operators.some(({ operator }) => operator === uid);

/** Of a long chain, the operators that only reshape or mark rows are left out first, and one that has failed never. */
function shown(vertex: Vertex, failed?: string): number[] {
  const all = vertex.roles.map((_, at) => at);
  if (all.length <= SHORT_CHAIN) return all;
  const weight = (at: number): number => {
    const { operator, kind } = vertex.metrics.operators[at];
    return at === 0 || operator === failed ? 3 : vertex.roles[at] === "sink" ? 2 : MINOR_KINDS.includes(kind) ? 0 : 1;
  };
  return all.filter(weight).sort((a, b) => weight(b) - weight(a)).slice(0, OPERATORS_SHOWN).sort((a, b) => a - b);
}

const height = (vertex: Vertex, failed?: string): number => Math.min(vertex.roles.length, shown(vertex, failed).length + 1) * LINE + FOOT;

const ruler = document.createElement("canvas").getContext("2d")!;
let fontFamily: string | undefined;

/** A text, cut to so many pixels in a font of the style sheet, and its width. */
function fit(text: string, pixels: number, font: string): [string, number] {
  ruler.font = `${font} ${(fontFamily ??= getComputedStyle(document.body).fontFamily)}`;
  let cut = text;
  for (let length = Math.min(text.length, 60); length > 0 && ruler.measureText(cut).width > pixels; length--) cut = `${text.slice(0, length - 1)}…`;
  return [cut, ruler.measureText(cut).width];
}

function layOut({ vertices, edges }: Plan, failed?: string): Layout {
  const graph = new Layout({ multigraph: true }).setGraph({ rankdir: "LR", nodesep: 16, ranksep: 30, marginx: 4, marginy: 4 });
  for (const vertex of vertices) graph.setNode(`${vertex.vertex_id}`, { width: WIDTH, height: height(vertex, failed) });
  edges.forEach((edge, at) => graph.setEdge(`${edge.source_vertex_id}`, `${edge.target_vertex_id}`, { width: 76, height: 30, labelpos: "c" }, `${at}`));
  layout(graph);
  return graph;
}

/** A line through points that leaves and reaches each of them level. */
function curve([first, ...rest]: Point[]): string {
  const step = (to: Point, at: number): string => {
    const from = at ? rest[at - 1] : first;
    const middle = (from.x + to.x) / 2;
    return `C${middle},${from.y} ${middle},${to.y} ${to.x},${to.y}`;
  };
  return `M${first.x},${first.y}${rest.map(step).join("")}`;
}

function Box({ vertex, isBottleneck, failed }: { vertex: Vertex; isBottleneck: boolean; failed?: string }): JSX.Element {
  const [indexes, bottom] = [shown(vertex, failed), height(vertex, failed)];
  const hasFailed = hasOperator(vertex, failed);
  const [busy, held] = [vertex.rates?.busy ?? 0, vertex.rates?.back_pressured ?? 0];
  const more = vertex.roles.length - indexes.length;
  const room = WIDTH - 24;
  return (
    <>
      <title>{vertex.name}</title>
      <rect class={hasFailed ? "box failed" : "box"} width={WIDTH} height={bottom} rx={8} />
      {indexes.map((index, at) => {
        const { operator, kind } = vertex.metrics.operators[index];
        const style = operator === failed ? "end failed" : vertex.roles[index] === "operator" ? "" : "end";
        const [kindShown, kindWidth] = fit(kind, room / 2, "11px");
        return (
          <>
            <text x={12} y={20 + at * LINE} class={style}>{fit(operator, room - kindWidth - 8, style ? "650 12px" : "12px")[0]}</text>
            <text x={WIDTH - 12} y={20 + at * LINE} class="faint" text-anchor="end">{kindShown}</text>
          </>
        );
      })}
      {more > 0 && <text x={12} y={20 + indexes.length * LINE} class="faint">and {more} more</text>}
      <text x={12} y={bottom - 16} class="faint">×{vertex.parallelism}{vertex.rates && ` · ${percent(busy)} busy`}</text>
      {(hasFailed || isBottleneck) && <text x={WIDTH - 12} y={bottom - 16} class="alarm" text-anchor="end">{hasFailed ? "Failed" : "Bottleneck"}</text>}
      <rect class="track" x={12} y={bottom - 11} width={room} height={4} rx={2} />
      <rect class="busy" x={12} y={bottom - 11} width={room * busy} height={4} rx={2} />
      <rect class="held" x={12 + room * busy} y={bottom - 11} width={room * Math.min(held, 1 - busy)} height={4} rx={2} />
    </>
  );
}

interface Props { plan: Plan; selected?: number; select?(id: number): void; bottleneck?: number | null; failed?: string; linkOf?(edge: Edge): string }

export function Graph({ plan, selected, select, bottleneck, failed, linkOf }: Props): JSX.Element {
  const shape = JSON.stringify([plan.vertices.map((vertex) => height(vertex, failed)), plan.edges.map((edge) => [edge.source_vertex_id, edge.target_vertex_id])]);
  const graph = useMemo(() => layOut(plan, failed), [shape]);
  const { width = 0, height: total = 0 } = graph.graph();
  return (
    <div class="scroll graph" role="region" aria-label="Graph of the job" tabIndex={0}>
      <svg viewBox={`0 0 ${width} ${total}`} style={{ maxWidth: `${width}px`, minWidth: `${width * 0.8}px` }}>
        {plan.edges.map((edge, at) => {
          const [from, to] = [graph.node(`${edge.source_vertex_id}`), graph.node(`${edge.target_vertex_id}`)];
          const { points, x, y } = graph.edge({ v: `${edge.source_vertex_id}`, w: `${edge.target_vertex_id}`, name: `${at}` });
          const end = { x: to.x - WIDTH / 2, y: to.y };
          const isHeld = edge.back_pressured >= 0.1;
          return (
            <g class={isHeld ? "edge held" : "edge"}>
              <path d={curve([{ x: from.x + WIDTH / 2, y: from.y }, ...points.slice(1, -1), { x: end.x - 7, y: end.y }])} stroke-width={1.5 + 5 * edge.back_pressured} />
              <polygon points={`${end.x},${end.y} ${end.x - 9},${end.y - 5} ${end.x - 9},${end.y + 5}`} />
              {edge.records_per_s !== null && <text x={x} y={y - 8} text-anchor="middle">{rate(edge.records_per_s)}</text>}
              <text x={x} y={y + 17} class="faint" text-anchor="middle">{isHeld ? `${percent(edge.back_pressured)} held up` : edge.partitioning.toLowerCase()}</text>
              {linkOf && <a href={linkOf(edge)}><title>Sample the rows on this edge</title><rect x={x - 42} y={y - 23} width={84} height={46} rx={6} /></a>}
            </g>
          );
        })}
        {plan.vertices.map((vertex) => {
          const { x, y } = graph.node(`${vertex.vertex_id}`);
          const choose = (): void => select?.(vertex.vertex_id);
          const onKeyDown = (event: KeyboardEvent): void => {
            if (event.key !== "Enter" && event.key !== " ") return;
            event.preventDefault();
            choose();
          };
          const asButton = select && { role: "button" as const, tabindex: 0, "aria-pressed": vertex.vertex_id === selected, onClick: choose, onKeyDown };
          return (
            <g class="vertex" transform={`translate(${x - WIDTH / 2},${y - height(vertex, failed) / 2})`} {...asButton}>
              <Box vertex={vertex} isBottleneck={vertex.vertex_id === bottleneck} failed={failed} />
            </g>
          );
        })}
      </svg>
    </div>
  );
}

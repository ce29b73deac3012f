// The map of a live sink, with its legend, the job's fences, the selected row, the rows in view, and the other live sinks as lists.
import type { JSX } from "preact";
import { useContext, useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { may, type Fences, type Job, type LiveRow, type LiveRows, type LiveSink } from "../api";
import { count, plural, sentence } from "../format";
import { hasKind } from "../job/facts";
import { AHEAD, told, useLiveRows } from "../job/records";
import { Card, colour, Empty, Loading, Problem, Rows, Session, useFetch, useTheme } from "../parts";
import type { Legend } from "../socket";
import { outlinesOf } from "./fences";
import type { Shape, Style } from "./points";
import { Surface } from "./surface";
import { isUrgent } from "./urgency";
import { toLatitude, toLongitude, toX, toY } from "./view";

const SHAPES: Shape[] = ["disc", "square", "diamond"];
const TONES = ["accent", "second", "third", "muted", "fourth"];
const MATCHES_SHOWN = 6;
/** While the first points come in, the view follows them. */
const SETTLING_MS = 3000;
/** For each request the gateway reads the files or topic of the fences. */
const FENCES_PAUSE_MS = 15_000;

/** The look of each status. It follows from its name, so it is the same at each visit. Of two that would look alike, the later name gives way. */
function looks(statuses: string[]): { tone: string; shape: Shape; isUrgent: boolean }[] {
  const plain: string[] = [];
  // Every legend has the empty status, mostly unused, so that one chooses last.
  statuses.filter((name) => name && !isUrgent(name)).sort().concat("").forEach((name, index) => {
    // All tones are used before one repeats.
    const first = index - (index % TONES.length);
    let at = [...name].reduce((hash, letter) => (hash * 31 + letter.codePointAt(0)!) % 727, 0);
    while (plain[first + (at % TONES.length)] !== undefined) at++;
    plain[first + (at % TONES.length)] = name;
  });
  return statuses.map((name) => {
    const at = plain.indexOf(name);
    return at < 0 ? { tone: "urgent", shape: "triangle", isUrgent: true } : { tone: TONES[at % TONES.length], shape: SHAPES[at % SHAPES.length], isUrgent: false };
  });
}

const inAddress = (): URLSearchParams => new URLSearchParams(location.hash.split("?")[1]);

/** The address names the view and the selected row, so that they can be shared and outlive a reload. */
function putInAddress(name: "at" | "row", value: string | null): void {
  const all = inAddress();
  if (value === null) all.delete(name);
  else all.set(name, value);
  history.replaceState(null, "", `${location.hash.split("?")[0]}?${all}`.replaceAll("%2C", ",").replace(/\?$/, ""));
}

/** A colour like `#0b6e8a` as the four bytes of a pixel. */
function pixel(hex: string): number {
  const digits = hex.length === 4 ? hex.slice(1).replace(/./g, "$&$&") : hex.slice(1);
  return new Uint32Array(Uint8Array.from([...[0, 2, 4].map((at) => parseInt(digits.slice(at, at + 2), 16)), 255]).buffer)[0];
}

/** The newest rows of another live sink. One that has the key of the map leads to its vehicle. */
function Alerts({ job, sink, mapKey, find }: { job: Job; sink: LiveSink; mapKey: string[]; find(key: string[]): void }): JSX.Element {
  const { data, error } = useLiveRows(job, sink, { limit: "30" });
  const title = sentence(sink.operator.replaceAll("_", " "));
  const item = (columns: string[], { id, values }: LiveRow): JSX.Element => {
    const key = mapKey.map((name) => values[columns.indexOf(name)] ?? "");
    const hasKey = mapKey.every((name) => columns.includes(name));
    const rest = columns.map((name, at) => !mapKey.includes(name) && <span><span class="muted">{name.replaceAll("_", " ")}</span> {values[at] ?? "–"}</span>);
    return <li key={id}>{hasKey && <button class="link" onClick={() => find(key)}>{key.join(" ")}</button>}{rest}</li>;
  };
  return (
    <Card title={title} aside={data && <a href={`#/jobs/${job.summary.job_id}/live/${sink.operator}`}>{count(data.match_count)} in all</a>}>
      {!data ? (error ? <Problem>{error}</Problem> : <Loading />) : data.rows.length === 0
        ? <Empty title={data.missing_subtask_count ? "Waiting for its tasks" : "None yet"} />
        : <div class="scroll" role="region" aria-label={title} tabIndex={0}><ul class="alerts">{data.rows.map((row) => item(data.columns, row))}</ul></div>}
    </Card>
  );
}

function Details({ data, close }: { data: LiveRows; close(): void }): JSX.Element {
  return (
    <section class="panel details" aria-label="Selected row">
      <button class="quiet" onClick={close}>Close</button>
      {data.rows.length === 0 ? <p>Its row is not there at the moment.</p> : (
        <dl>{data.columns.map((name, at) => <div><dt>{name}</dt><dd>{data.rows[0].values[at] ?? "NULL"}</dd></div>)}</dl>
      )}
    </section>
  );
}

export function MapPage({ job, sink }: { job: Job; sink: LiveSink }): JSX.Element {
  const { caller, connection } = useContext(Session);
  const seesRows = may(caller, "OPERATOR");
  const element = useRef<HTMLDivElement>(null);
  const [surface, setSurface] = useState<Surface | null>(null);
  const [legend, setLegend] = useState<Legend>({ statuses: [], is_cut: false });
  const [hidden, setHidden] = useState<string[]>([]);
  const [[bounds, setBounds], [search, setSearch]] = [useState(""), useState("")];
  const [selected, setSelected] = useState(() => (seesRows ? inAddress().get("row") : null));
  useLayoutEffect(() => putInAddress("row", selected), [selected]);
  const sought = useRef<string[] | null>(null);

  // A plain effect is cleaned up after the next page is drawn, and its timer could still change that page's address.
  useLayoutEffect(() => {
    const [base, vehicles, ring] = element.current!.children as unknown as [HTMLCanvasElement, HTMLCanvasElement, HTMLElement];
    let [resting, firstAt] = [0, 0];
    const moved = (): void => {
      clearTimeout(resting);
      resting = setTimeout(() => {
        const { x, y, scale } = map.view;
        setBounds(map.view.bounds().map((degrees) => degrees.toFixed(5)).join());
        const at = `${toLatitude(y).toFixed(5)},${toLongitude(x).toFixed(5)},${Math.round(scale)}`;
        if (map.isPlaced) putInAddress("at", at);
      }, 200);
    };
    const picked = (point: number | null): void => {
      map.selected = null;
      if (point === null) setSelected(null);
      else if (seesRows) connection.select({ point });
      map.touch();
    };
    const map = new Surface(element.current!, { base, vehicles, ring }, { moved, picked });
    const [latitude, longitude, scale] = (inAddress().get("at") ?? "").split(",").map(Number);
    if ([latitude, longitude, scale].every(Number.isFinite)) map.move((view) => Object.assign(view, { x: toX(longitude), y: toY(latitude) }).zoom(scale / view.scale));
    const unwatch = connection.watchMap(sink.operator, {
      reset() {
        map.points.clear();
        map.selected = null;
        map.touch();
      },
      legend: setLegend,
      frame(frame) {
        map.points.apply(frame);
        map.touch();
        firstAt ||= Date.now();
        if (!map.isPlaced && Date.now() - firstAt < SETTLING_MS) map.showAll();
      },
      selected({ id, point }) {
        map.selected = point;
        map.touch();
        setSelected(id);
      },
    });
    setSurface(map);
    return () => {
      clearTimeout(resting);
      unwatch();
      map.close();
    };
  }, []);

  const counts = surface?.points.counts ?? [];
  const look = looks(legend.statuses);
  const theme = useTheme();
  useEffect(() => {
    if (!surface) return;
    surface.styles = look.map((one, at): Style => ({ ...one, pixel: pixel(colour(one.tone)), isHidden: hidden.includes(legend.statuses[at]) }));
    surface.redraw();
  }, [surface, legend, hidden, theme]);

  const hasFences = seesRows && hasKind(job, "geofence");
  const { data: fenced, error: fenceError } = useFetch<Fences>(hasFences ? `/api/jobs/${job.summary.job_id}/fences` : null, FENCES_PAUSE_MS);
  const [showsFences, setShowsFences] = useState(true);
  useEffect(() => {
    if (!surface) return;
    surface.fences = fenced && showsFences ? fenced.fences.flatMap(outlinesOf) : [];
    surface.redraw();
  }, [surface, fenced, showsFences]);

  const where: Record<string, string> = search ? { search } : { bounds, hide: JSON.stringify(hidden) };
  const inView = useLiveRows(job, sink, seesRows && bounds ? { ...where, limit: "50" } : null);
  const details = useLiveRows(job, sink, selected === null ? null : { id: selected });
  // The number of a point that is gone passes to another key.
  useEffect(() => void (selected !== null && connection.select({ row: selected })), [details.data]);
  const keyOf = (columns: string[], row: LiveRow): string => sink.key.map((name) => row.values[columns.indexOf(name)]).join(" ");
  const go = (columns: string[], row: LiveRow): void => {
    const [latitude, longitude] = sink.position.map((name) => parseFloat(row.values[columns.indexOf(name)] ?? ""));
    if (Number.isFinite(latitude + longitude)) surface?.move((view) => Object.assign(view, { x: toX(longitude), y: toY(latitude), scale: Math.max(view.scale, 30_000) }));
    connection.select({ row: row.id });
    element.current?.scrollIntoView({ block: "nearest" });
  };
  const pick = (columns: string[], row: LiveRow): void => {
    sought.current = null;
    setSearch("");
    go(columns, row);
  };
  // An alert names a key. Its row comes with the next answer to the search.
  useEffect(() => {
    const { data } = inView;
    const row = data?.rows.find((row) => keyOf(data.columns, row) === sought.current?.join(" "));
    if (data && row) pick(data.columns, row);
  }, [inView.data]);
  const find = (key: string[]): void => setSearch(` ${(sought.current = key).join(" ")} `);
  const close = (): void => {
    setSelected(null);
    connection.select({ row: "" });
  };
  const toggle = (name: string): void => setHidden(hidden.includes(name) ? hidden.filter((other) => other !== name) : [...hidden, name]);
  const others = seesRows ? job.live_sinks.filter((other) => other.position.length === 0) : [];
  const rows = inView.data;
  return (
    <>
      {legend.is_cut && <div class="notice warning">The map has more than two million points. The others are not drawn.</div>}
      {job.restart_count > 0 && <div class="notice">The job has restarted. A restart empties the map, and each key returns with its next row.</div>}
      {fenceError && <div class="notice warning">The fences cannot be read: {fenceError}</div>}
      {!!fenced?.omitted_count && <div class="notice warning">The map draws 10,000 fences with 200,000 points at most, and leaves out {plural(fenced.omitted_count, "fence")}.</div>}
      <div class={others.length ? "map-page with-alerts" : "map-page"}>
        <div class="map">
          <div class="surface" ref={element} tabIndex={0} role="application" aria-label={`Map of ${sink.operator}. Arrow keys pan; plus and minus zoom.`}>
            <canvas /><canvas class="vehicles" /><span class="ring" hidden />
          </div>
          <div class="panel statuses" role="group" aria-label="Statuses">
            {[...legend.statuses.entries()].sort(([, a], [, b]) => a.localeCompare(b)).map(([at, name]) => counts[at] > 0 && (
              <label class="check">
                <input type="checkbox" checked={!hidden.includes(name)} onChange={() => toggle(name)} />
                <i class={look[at].shape} style={{ background: `var(--${look[at].tone})` }} />
                {name || sink.operator} <span class="muted">{count(counts[at])}</span>
              </label>
            ))}
            {fenced && (
              <label class="check">
                <input type="checkbox" checked={showsFences} onChange={() => setShowsFences(!showsFences)} />
                <i class="fence" />
                fences <span class="muted">{count(fenced.fences.length)}</span>
              </label>
            )}
            {!surface?.points.length && <span role="status">Waiting for positions…</span>}
          </div>
          <div class="zoom">
            {search && rows && !inView.isStale && (
              <div class="matches" role="group" aria-label="First matches">
                {rows.rows.slice(0, MATCHES_SHOWN).map((row) => <button class="link" onClick={() => pick(rows.columns, row)}>{keyOf(rows.columns, row)}</button>)}
                <span class="muted">{rows.match_count > MATCHES_SHOWN ? `${MATCHES_SHOWN} of ` : ""}{count(rows.match_count)} found</span>
              </div>
            )}
            {seesRows && (
              <input type="search" aria-label="Search by key" placeholder={`Search ${sink.key.join(", ")}`} value={search} onInput={(event) => setSearch(event.currentTarget.value)} />
            )}
            <button aria-label="Zoom in" onClick={() => surface?.move((view) => view.zoom(2))}>+</button>
            <button aria-label="Zoom out" onClick={() => surface?.move((view) => view.zoom(0.5))}>−</button>
            <button onClick={() => surface?.move(() => surface.showAll())}>Show all</button>
          </div>
          {selected !== null && details.data?.rows.every(({ id }) => id === selected) && <Details data={details.data} close={close} />}
        </div>
        {others.length > 0 && <div class="side">{others.map((other) => <Alerts key={other.operator} job={job} sink={other} mapKey={sink.key} find={find} />)}</div>}
      </div>
      <p class="muted">{AHEAD} The map has only the keys that have had a row since the tasks last started. Borders: Natural Earth. Towns: GeoNames, CC BY 4.0.</p>
      {seesRows && (
        <Card title={search ? "Found" : "In view"} aside={rows && <span class="muted">{told(rows)}</span>}>
          {inView.error && <Problem>{inView.error}</Problem>}
          {!rows ? <Loading /> : rows.rows.length === 0 ? <Empty title={search ? "No key matches" : "Nothing is in view"} /> : (
            <Rows label="Rows of the map" columns={rows.columns} rows={rows.rows.map((row) => row.values)}
              first={(at) => <button class="link" onClick={() => go(rows.columns, rows.rows[at])}>{rows.rows[at].values[0] ?? "NULL"}</button>} />
          )}
        </Card>
      )}
    </>
  );
}

// The layers of a map and what moves them: countries and fences, which are drawn on pan and zoom; vehicles, in each
// frame; and a ring around the selected one.
import { feature } from "topojson-client";
import type { GeometryCollection, Topology } from "topojson-specification";
import countriesAddress from "world-atlas/countries-50m.json";
import { colour } from "../parts";
import { drawFences, type Outline } from "./fences";
import { drawLandmarks, loadTowns, type Town } from "./landmarks";
import { Points, type Style } from "./points";
import { toX, toY, View } from "./view";

/** The outline of an island or country, and its left, top, right and bottom. */
interface Ring { places: Float64Array; extent: number[] }

const KEY_STEP = 80;
const CLICK_PIXELS_MAX = 4;
let rings: Promise<Ring[]> | undefined;
let towns: Promise<Town[]> | undefined;

async function loadRings(): Promise<Ring[]> {
  const world: Topology<{ countries: GeometryCollection }> = await (await fetch(new URL(countriesAddress, import.meta.url))).json();
  const polygons = feature(world, world.objects.countries).features.flatMap(({ geometry }) =>
    geometry.type === "Polygon" ? [geometry.coordinates] : geometry.type === "MultiPolygon" ? geometry.coordinates : []);
  return polygons.map(([outline]) => {
    const xs = outline.map(([longitude]) => toX(longitude));
    // An outline that crosses the date line goes on beyond the edge of the world.
    for (let at = 1; at < xs.length; at++) xs[at] += Math.round(xs[at - 1] - xs[at]);
    const shift = Math.floor(xs.reduce((sum, x) => sum + x, 0) / xs.length);
    const [ys, shifted] = [outline.map(([, latitude]) => toY(latitude)), xs.map((x) => x - shift)];
    const places = Float64Array.from(shifted.flatMap((x, at) => [x, ys[at]]));
    return { places, extent: [Math.min(...shifted), Math.min(...ys), Math.max(...shifted), Math.max(...ys)] };
  });
}

export class Surface {
  readonly view = new View();
  readonly points = new Points();
  styles: Style[] = [];
  fences: Outline[] = [];
  selected: number | null = null;
  /** Whether the user has chosen the view. Until then it follows the points. */
  isPlaced = false;
  private rings: Ring[] = [];
  private towns: Town[] = [];
  private image = new ImageData(1, 1);
  private isBaseOld = true;
  /** Nothing is drawn after this time, until something changes. */
  private movesUntil = 0;
  private frame = 0;
  private readonly resizing = new ResizeObserver(() => this.resize());

  constructor(
    private readonly element: HTMLElement,
    private readonly layers: { base: HTMLCanvasElement; vehicles: HTMLCanvasElement; ring: HTMLElement },
    private readonly on: { moved(): void; picked(point: number | null): void },
  ) {
    // Without the countries the vehicles are still of use.
    (rings ??= loadRings()).then((all) => { this.rings = all; this.redraw(); }, () => (rings = undefined));
    (towns ??= loadTowns()).then((all) => { this.towns = all; this.redraw(); }, () => (towns = undefined));
    this.resizing.observe(element);
    this.listen();
    let last = performance.now();
    const draw = (now: number): void => {
      if (last < this.movesUntil || this.isBaseOld) this.draw(Math.max(0, now - last));
      [last, this.frame] = [now, requestAnimationFrame(draw)];
    };
    this.frame = requestAnimationFrame(draw);
  }

  close(): void {
    cancelAnimationFrame(this.frame);
    this.resizing.disconnect();
  }

  /** The points, their styles or the selection have changed. */
  touch(): void {
    this.movesUntil = performance.now() + 500;
  }

  redraw(): void {
    this.isBaseOld = true;
    this.touch();
  }

  /** Changes the view, as the user wants it. */
  move(change: (view: View) => void): void {
    change(this.view);
    this.isPlaced = true;
    this.redraw();
    this.on.moved();
  }

  showAll(): void {
    const extent = this.points.extent();
    if (!extent) return;
    this.view.fit(...extent);
    this.redraw();
    this.on.moved();
  }

  private resize(): void {
    const [width, height] = [Math.max(1, this.element.clientWidth), Math.max(1, this.element.clientHeight)];
    Object.assign(this.view, { width, height });
    Object.assign(this.layers.vehicles, { width, height });
    Object.assign(this.layers.base, { width: width * devicePixelRatio, height: height * devicePixelRatio });
    this.image = new ImageData(width, height);
    this.redraw();
    this.on.moved();
  }

  private listen(): void {
    const { element } = this;
    let dragged: { x: number; y: number; pixels: number } | null = null;
    element.onpointerdown = (event) => {
      element.setPointerCapture(event.pointerId);
      dragged = { x: event.clientX, y: event.clientY, pixels: 0 };
    };
    element.onpointermove = ({ clientX: x, clientY: y }) => {
      if (!dragged) return;
      const [right, down] = [dragged.x - x, dragged.y - y];
      dragged = { x, y, pixels: dragged.pixels + Math.abs(right) + Math.abs(down) };
      this.move((view) => view.pan(right, down));
    };
    element.onpointerup = (event) => {
      if (dragged && dragged.pixels <= CLICK_PIXELS_MAX) this.on.picked(this.points.pick(this.view, this.styles, event.offsetX, event.offsetY));
      dragged = null;
    };
    element.onpointercancel = () => (dragged = null);
    element.ondblclick = (event) => this.move((view) => view.zoom(2, event.offsetX, event.offsetY));
    element.addEventListener("wheel", (event) => {
      event.preventDefault();
      this.move((view) => view.zoom(2 ** (-event.deltaY / (event.deltaMode ? 10 : 300)), event.offsetX, event.offsetY));
    }, { passive: false });
    element.onkeydown = (event) => {
      const pan = (right: number, down: number) => (view: View) => view.pan(right * KEY_STEP, down * KEY_STEP);
      const zoom = (factor: number) => (view: View) => view.zoom(factor);
      const keys = { ArrowLeft: pan(-1, 0), ArrowRight: pan(1, 0), ArrowUp: pan(0, -1), ArrowDown: pan(0, 1), "+": zoom(1.5), "=": zoom(1.5), "-": zoom(1 / 1.5) };
      const change = keys[event.key as keyof typeof keys];
      if (!change || event.ctrlKey || event.metaKey || event.altKey) return;
      event.preventDefault();
      this.move(change);
    };
  }

  private draw(elapsedMs: number): void {
    const { view, layers } = this;
    if (this.isBaseOld) this.drawBase();
    this.points.draw(this.image, view, this.styles, elapsedMs);
    layers.vehicles.getContext("2d")!.putImageData(this.image, 0, 0);
    const place = this.selected === null ? null : this.points.place(this.selected);
    layers.ring.hidden = !place;
    if (place) layers.ring.style.translate = `${view.left + place[0] * view.scale}px ${view.top + place[1] * view.scale}px`;
  }

  private drawBase(): void {
    const { left, top, scale, width, height } = this.view;
    const context = this.layers.base.getContext("2d", { alpha: false })!;
    context.setTransform(devicePixelRatio, 0, 0, devicePixelRatio, 0, 0);
    context.fillStyle = colour("sea");
    context.fillRect(0, 0, width, height);
    context.beginPath();
    for (const { places, extent } of this.rings) {
      if (left + extent[2] * scale < 0 || top + extent[3] * scale < 0 || left + extent[0] * scale > width || top + extent[1] * scale > height) continue;
      let [lastX, lastY] = [left + places[0] * scale, top + places[1] * scale];
      context.moveTo(lastX, lastY);
      for (let at = 2; at < places.length; at += 2) {
        const [x, y] = [left + places[at] * scale, top + places[at + 1] * scale];
        if (Math.abs(x - lastX) + Math.abs(y - lastY) < 1.5) continue;
        context.lineTo((lastX = x), (lastY = y));
      }
    }
    [context.fillStyle, context.strokeStyle, context.lineWidth] = [colour("land"), colour("border"), 0.7];
    context.fill();
    context.stroke();
    drawLandmarks(context, this.view, this.towns);
    drawFences(context, this.view, this.fences);
    this.isBaseOld = false;
  }
}

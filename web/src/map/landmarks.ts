// What tells where a map is, and how large: towns and a scale bar.
import townsAddress from "towns.json";
import { colour } from "../parts";
import { toLatitude, toX, toY, type View } from "./view";

export interface Town { name: string; x: number; y: number }

const EQUATOR_METRES = 40_075_017;
const BAR_PIXELS_MAX = 120;
const TOWNS_SHOWN = 40;
/** A name keeps this many pixels free to its sides, and above and below. */
const [ROOM_X, ROOM_Y] = [130, 50];

/** Largest first. `bundle.js` makes the file. */
export async function loadTowns(): Promise<Town[]> {
  const all: [string, number, number][] = await (await fetch(new URL(townsAddress, import.meta.url))).json();
  return all.map(([name, longitude, latitude]) => ({ name, x: toX(longitude), y: toY(latitude) }));
}

export function drawLandmarks(context: CanvasRenderingContext2D, view: View, towns: Town[]): void {
  const { left, top, scale, width, height } = view;
  [context.fillStyle, context.font, context.textAlign] = [colour("muted"), "11px system-ui, sans-serif", "left"];
  const taken: number[][] = [];
  for (const town of towns) {
    const [x, y] = [left + town.x * scale, top + town.y * scale];
    if (x < 0 || y < 0 || x > width || y > height - 40) continue;
    if (taken.some((other) => Math.abs(other[0] - x) < ROOM_X && Math.abs(other[1] - y) < ROOM_Y)) continue;
    context.fillRect(x - 1, y - 1, 2, 2);
    context.fillText(town.name, x + 8, y + 4);
    if (taken.push([x, y]) === TOWNS_SHOWN) break;
  }
  const metresPerPixel = (EQUATOR_METRES * Math.cos((toLatitude(view.y) * Math.PI) / 180)) / scale;
  const power = 10 ** Math.floor(Math.log10(BAR_PIXELS_MAX * metresPerPixel));
  const metres = power * ([5, 2].find((digit) => digit * power <= BAR_PIXELS_MAX * metresPerPixel) ?? 1);
  context.fillRect(14, height - 16, metres / metresPerPixel, 2);
  context.fillText(metres < 1000 ? `${metres} m` : `${metres / 1000} km`, 14, height - 21);
}

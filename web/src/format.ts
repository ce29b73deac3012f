// Figures and tables as text.
import type { Finding } from "./api";
import { withControls } from "./controls";

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

export const count = (number: number): string => whole.format(number);
export const compact = (number: number): string => short.format(number);
export const rate = (perSecond: number): string => `${compact(perSecond < 1 ? Math.round(perSecond * 10) / 10 : perSecond)}/s`;
export const percent = (share: number): string => `${Math.round(share * 100)} %`;
export const plural = (number: number, noun: string): string => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
export const sentence = (text: string): string => text.charAt(0).toUpperCase() + text.slice(1);

export function bytes(number: number): string {
  const power = Math.max(0, Math.min(4, Math.floor(Math.log10(Math.max(number, 1)) / 3)));
  return `${Number((number / 1000 ** power).toPrecision(3))} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

export function duration(ms: number): string {
  if (ms < 1000) return `${Number(Math.max(ms, 0).toFixed(ms < 10 ? 1 : 0))} ms`;
  if (ms < 60_000) return `${Number((ms / 1000).toFixed(ms < 10_000 ? 1 : 0))} s`;
  const minutes = Math.floor(ms / 60_000);
  if (minutes < 60) return `${minutes} min ${Math.floor(ms / 1000) % 60} s`;
  return minutes < 2880 ? `${Math.floor(minutes / 60)} h ${minutes % 60} min` : `${Math.floor(minutes / 1440)} days`;
}

/** A time in UTC, as in logs and `weir info`. Watermarks before the first and after the last row are no times. */
export function time(unixMs: number): string {
  return Math.abs(unixMs) < 2.5e14 && unixMs !== 0 ? new Date(unixMs).toISOString().slice(0, 19).replace("T", " ") : "–";
}

export const preciseTime = (unixMs: number): string => `${time(unixMs)}.${`${unixMs % 1000}`.padStart(3, "0")}`;

export function finding({ operator, field, reason, nearest }: Finding): string {
  const place = [operator, field].filter(Boolean).join(", ");
  const said = withControls(reason);
  return `${place ? `${place}: ${said}` : sentence(said)}${nearest ? ` (did you mean '${nearest}'?)` : ""}`;
}

/** A spreadsheet would run a cell that begins like a formula, so such a cell gets an apostrophe before it. */
export function csv(rows: (string | null)[][]): string {
  const cell = (text: string | null): string => {
    if (text === null) return "";
    const isFormula = /^\s*[=+\-@]|^[\t\r]/.test(text) && !/^[+-]?\d+(\.\d+)?([eE][+-]?\d+)?$/.test(text);
    return `"${isFormula ? "'" : ""}${text.replaceAll('"', '""')}"`;
  };
  return rows.map((row) => `${row.map(cell).join(",")}\r\n`).join("");
}

// The last hour of some figures.
import type { JSX } from "preact";
import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import type { Sample } from "../api";
import { time } from "../format";
import { Card, colour, useTheme } from "../parts";

const HEIGHT = 150;
const DAY_MS = 86_400_000;
const TIME_STEPS_MS = [1, 5, 15, 60, 300, 900, 3600, 21_600].map((seconds) => seconds * 1000).concat([1, 5, 30, 100, 365, 3650, 36_500, 3e6].map((days) => days * DAY_MS));

interface Props { title: string; samples: Sample[]; series: [label: string, field: keyof Sample][]; format(value: number): string; max?: number; isTime?: boolean }

/** Times of day, or dates if they span more than one. */
const ticksOfTimes = (all: number[]): string[] => all.map((unixMs) => time(unixMs).split(" ")[all.at(-1)! - all[0] > DAY_MS ? 0 : 1] ?? "");

export function Chart({ title, samples, series, format, max, isTime }: Props): JSX.Element {
  const [place, plot] = [useRef<HTMLDivElement>(null), useRef<uPlot | null>(null)];
  const data = (): uPlot.AlignedData => [
    samples.map((sample) => sample.at_unix_ms / 1000),
    ...series.map(([, field]) => samples.map((sample) => sample[field])),
  ];
  useEffect(() => {
    const element = place.current!;
    const axis = { stroke: colour("muted"), font: `11px ${getComputedStyle(element).fontFamily}`, ticks: { show: false } };
    const clock = (seconds: number | null): string => (seconds === null ? "–" : time(seconds * 1000).slice(11));
    const chart = new uPlot({
      width: element.clientWidth,
      height: HEIGHT,
      cursor: { drag: { x: false, y: false }, y: false },
      scales: { y: { range: (_, least, most) => (isTime ? [least - 2000, most + 2000] : [0, max ?? (most * 1.1 || 1)]) } },
      axes: [
        { ...axis, size: 26, space: 80, grid: { show: false }, values: (_, times) => times.map(clock) },
        { ...axis, size: 62, ...(isTime && { size: 78, space: 16, incrs: TIME_STEPS_MS }), grid: { stroke: colour("line"), width: 1 }, values: (_, values) => (isTime ? ticksOfTimes(values) : values.map(format)) },
      ],
      series: [
        { label: "Time", value: (_, seconds) => clock(seconds) },
        ...series.map(([label], at): uPlot.Series => ({
          label,
          stroke: colour(at ? "second" : "accent"),
          dash: at ? [5, 3] : [],
          width: 1.5,
          points: { show: false },
          value: (_, value) => (value === null ? "–" : format(value)),
        })),
      ],
    }, data(), element);
    const resizing = new ResizeObserver(() => chart.setSize({ width: element.clientWidth, height: HEIGHT }));
    resizing.observe(element);
    plot.current = chart;
    return () => {
      resizing.disconnect();
      chart.destroy();
    };
  }, [useTheme()]);
  useEffect(() => plot.current?.setData(data()), [samples]);
  return <Card title={title}><div class="chart" ref={place} /></Card>;
}

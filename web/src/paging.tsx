// Long lists, a page at a time.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { count } from "./format";

export const PAGE_SIZE = 200;

interface Props {
  /** How many items come before the page, how many it has, and how many there are. */
  start: number;
  length: number;
  total: number;
  previous(): void;
  next(): void;
  first(): void;
  last?(): void;
}

export function Pager({ start, length, total, previous, next, first, last }: Props): JSX.Element {
  const isLast = start + length >= total;
  return start === 0 && isLast ? <></> : (
    <div class="pager">
      <span class="muted">{count(start + 1)} to {count(start + length)} of {count(total)}</span>
      <div class="buttons">
        <button disabled={start === 0} onClick={first}>First</button>
        <button disabled={start === 0} onClick={previous}>Previous</button>
        <button disabled={isLast} onClick={next}>Next</button>
        {last && <button disabled={isLast} onClick={last}>Last</button>}
      </div>
    </div>
  );
}

/** One page of a list that the tab has whole. The last page follows the end of a list that grows. */
export function usePage<T>(all: T[], beginsAtEnd = false): [items: T[], pager: JSX.Element] {
  const [chosen, choose] = useState<number | null>(null);
  const wanted = chosen ?? (beginsAtEnd ? Infinity : 0);
  const start = wanted < all.length ? wanted : Math.max(all.length - PAGE_SIZE, 0);
  const items = all.slice(start, start + PAGE_SIZE);
  return [items, (
    <Pager start={start} length={items.length} total={all.length} first={() => choose(0)} last={() => choose(Infinity)}
      previous={() => choose(Math.max(start - PAGE_SIZE, 0))} next={() => choose(start + PAGE_SIZE)} />
  )];
}

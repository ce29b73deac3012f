// The parts that all pages are made of.
import { createContext, type ComponentChildren, type JSX, type TargetedSubmitEvent } from "preact";
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import { request, type Caller, type Health, type Refusal } from "./api";
import { withControls } from "./controls";
import { csv, sentence } from "./format";
import type { Connection } from "./socket";

type Children = { children?: ComponentChildren };

export const Session = createContext<{ caller: Caller; connection: Connection }>(null!);
export const useCaller = (): Caller => useContext(Session).caller;

export function useTitle(title: string): void {
  useEffect(() => void (document.title = `${title} · Weir`), [title]);
}

export interface Fetched<T> {
  data: T | null;
  error: string | null;
  status?: number;
  /** Whether they are still those of the path before. */
  isStale: boolean;
  reload(): void;
}

/** Asks for a path, and again after each pause while the tab is visible. `null` asks for nothing. */
export function useFetch<T>(path: string | null, pauseMs?: number): Fetched<T> {
  const [state, setState] = useState<Pick<Fetched<T>, "data" | "error" | "status"> & { path?: string }>({ data: null, error: null });
  const [round, setRound] = useState(0);
  useEffect(() => {
    let [isWanted, timer] = [true, 0];
    // A browser has six connections to a host, and a sample of rows may hold one for long.
    const leaving = new AbortController();
    const ask = async (isFirst: boolean): Promise<void> => {
      if (path === null) return setState({ data: null, error: null });
      if (isFirst || !document.hidden) {
        const next = await request<T>("GET", path, undefined, leaving.signal).then((data) => ({ data, error: null, status: 200 }), ({ message, status }: Refusal) => ({ error: message, status }));
        if (isWanted) setState((before) => ({ ...before, ...next, path }));
      }
      if (isWanted && pauseMs) timer = setTimeout(() => ask(false), pauseMs);
    };
    void ask(true);
    return () => {
      isWanted = false;
      leaving.abort();
      clearTimeout(timer);
    };
  }, [path, round, pauseMs]);
  return { ...state, isStale: state.path !== path, reload: () => setRound(round + 1) };
}

/** Shows a part whose code is loaded when it is first needed. */
export function Lazy<M>({ load, show }: { load: () => Promise<M>; show: (module: M) => JSX.Element }): JSX.Element {
  const [module, setModule] = useState<M | "failed" | null>(null);
  useEffect(() => void load().then(setModule, () => setModule("failed")), []);
  if (module === "failed") return <Problem>This part of the page could not be loaded. Reload the page.</Problem>;
  return module ? show(module) : <Loading />;
}

export const Loading = (): JSX.Element => <p class="empty" role="status">Loading…</p>;

export function Empty({ title, children }: { title: string } & Children): JSX.Element {
  return <div class="empty"><strong>{title}</strong>{children && <p>{children}</p>}</div>;
}

export function Problem({ children }: Children): JSX.Element {
  return <div class="notice bad" role="alert">{typeof children === "string" ? sentence(withControls(children)) : children}</div>;
}

/** A sentence of the cluster, in which names stand in backticks. */
export function Said({ text }: { text: string }): JSX.Element {
  return <>{sentence(withControls(text)).split("`").map((part, at) => (at % 2 ? <code>{part}</code> : part))}</>;
}

/** An error code, as a link to its page in the manual. */
export function ErrorCode({ code }: { code: string }): JSX.Element {
  return <a href={`manual/docs/errors/${encodeURIComponent(code)}.html`} target="_blank"><code class="whole">{code}</code></a>;
}

export function Badge({ health, children }: { health: Health } & Children): JSX.Element {
  return <span class={`badge ${health.toLowerCase()}`}>{typeof children === "string" ? sentence(children.toLowerCase()) : children}</span>;
}

export function Card({ title, aside, children }: { title: string; aside?: ComponentChildren } & Children): JSX.Element {
  return <section class="card"><div class="heading"><h2>{title}</h2>{aside && <div class="aside">{aside}</div>}</div>{children}</section>;
}

export function Figures({ all }: { all: [label: string, value: string, note?: string][] }): JSX.Element {
  return <dl class="figures">{all.map(([label, value, note]) => <div key={label}><dt>{label}</dt><dd>{value} {note && <small>{note}</small>}</dd></div>)}</dl>;
}

export function Meter({ share, tone = "", children }: { share: number; tone?: string } & Children): JSX.Element {
  return <span class="meter"><span class="track"><span class={tone} style={{ width: `${Math.min(share, 1) * 100}%` }} /></span>{children}</span>;
}

/** A heading that ends in `#` has its column on the right, as numbers need it. */
export function Table({ label, columns, rows }: { label: string; columns: string[]; rows: ComponentChildren[][] }): JSX.Element {
  const side = (at: number): string | undefined => (columns[at]?.endsWith("#") ? "number" : undefined);
  return (
    <div class="scroll" role="region" aria-label={label} tabIndex={0}>
      <table>
        <thead><tr>{columns.map((name, at) => <th scope="col" class={side(at)}>{name.replace(/#$/, "") || <span class="unseen">More</span>}</th>)}</tr></thead>
        <tbody>{rows.map((row) => <tr>{row.map((cell, at) => <td class={side(at)}>{cell}</td>)}</tr>)}</tbody>
      </table>
    </div>
  );
}

/** The rows of a job. Columns of numbers stand on the right. */
export function Rows(props: { label: string; columns: string[]; rows: (string | null)[][]; first?: (row: number) => ComponentChildren }): JSX.Element {
  const isNumber = (at: number): boolean => props.rows.every((row) => /^-?\d+(\.\d+)?([eE][+-]?\d+)?$/.test(row[at] ?? "0"));
  const cell = (text: string | null, at: number, row: number): ComponentChildren =>
    at === 0 && props.first ? props.first(row) : (text ?? <span class="muted">NULL</span>);
  const columns = props.columns.map((name, at) => (isNumber(at) ? `${name}#` : `${name} `));
  return <div class="rows"><Table label={props.label} columns={columns} rows={props.rows.map((cells, row) => cells.map((text, at) => cell(text, at, row)))} /></div>;
}

export function save(name: string, extension: string, text: string): void {
  const href = URL.createObjectURL(new Blob([text], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: `${name.replace(/[^\w-]/g, "_")}.${extension}` }).click();
  URL.revokeObjectURL(href);
}

/** `part` says which rows the file has, if not all. */
export function Download({ name, part, rows }: { name: string; part?: string; rows: () => (string | null)[][] }): JSX.Element {
  return <button onClick={() => save(name, "csv", csv(rows()))}>Download {part ?? "CSV"}</button>;
}

export function Field({ label, hint, children }: { label: string; hint?: string } & Children): JSX.Element {
  return <label class="field"><span>{label}</span>{children}{hint && <small>{hint}</small>}</label>;
}

interface ConfirmProps extends Children {
  /** Of the button that opens the dialog. */
  label: string;
  title: string;
  confirm: string;
  isDangerous?: boolean;
  isWide?: boolean;
  /** Whether it can be confirmed yet. */
  isReady?: boolean;
  /** Carries the order out. The dialog shows what it returns, or closes if that is nothing. */
  act(form: FormData): Promise<ComponentChildren | void>;
}

/** A button whose order has to be confirmed. The dialog shows its outcome, even when the order has ended the job. */
export function Confirm({ label, title, confirm, isDangerous, isWide, isReady = true, act, children, isOffered = true }: ConfirmProps & { isOffered?: boolean }): JSX.Element {
  const dialog = useRef<HTMLDialogElement>(null);
  const [state, setState] = useState<{ isBusy?: boolean; error?: string; outcome?: ComponentChildren } | null>(null);
  useEffect(() => dialog.current?.showModal(), [state !== null]);
  const close = (): void => dialog.current?.close();
  const submit = async (event: TargetedSubmitEvent<HTMLFormElement>): Promise<void> => {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    setState({ isBusy: true });
    try {
      const outcome = await act(form);
      if (outcome) setState({ outcome });
      else close();
    } catch (error) {
      const { message, isUnanswered } = error as Refusal;
      setState({ error: isUnanswered ? `${message}. The order may have been carried out.` : message });
    }
  };
  return (
    <>
      {isOffered && <button onClick={() => setState({})}>{label}</button>}
      {state && (
        <dialog ref={dialog} class={isWide ? "wide" : undefined} aria-label={title} onClose={() => setState(null)}>
          <form onSubmit={submit}>
            <h2>{title}</h2>
            {state.outcome ? <div class="notice good" role="status">{state.outcome}</div> : children}
            {state.error && <Problem>{state.error}</Problem>}
            <div class="buttons">
              <button type="button" onClick={close}>{state.outcome || state.isBusy ? "Close" : "Back"}</button>
              {!state.outcome && <button class={isDangerous ? "danger" : "primary"} disabled={state.isBusy || !isReady}>{state.isBusy ? "Working…" : confirm}</button>}
            </div>
          </form>
        </dialog>
      )}
    </>
  );
}

/** Tells the holder of a token with a pattern that a list lacks other jobs. */
export function Confined({ children }: Children): JSX.Element {
  const { jobs } = useCaller();
  return jobs && jobs !== "*" ? <div class="notice">Your token shows only jobs named <code>{jobs}</code>. {children}</div> : <></>;
}

export function NeedsRole({ role }: { role: string }): JSX.Element {
  return <Empty title={`This takes the role ${role}`}>Ask an admin for a token with that role.</Empty>;
}

/** The value of a colour of the style sheet, for a canvas. */
export const colour = (name: string): string => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

/** The event that follows a change between light and dark. */
export const THEME_CHANGED = "weir-theme-changed";

export function useTheme(): string {
  const [theme, setTheme] = useState(document.documentElement.dataset.theme ?? "");
  useEffect(() => {
    const follow = (): void => setTheme(document.documentElement.dataset.theme ?? "");
    addEventListener(THEME_CHANGED, follow);
    return () => removeEventListener(THEME_CHANGED, follow);
  }, []);
  return theme;
}

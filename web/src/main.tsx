// The frame of all pages: who is logged in, the connection, navigation and the theme. Pages are named after `#`,
// because Flink's REST API has the paths.
import { render, type JSX } from "preact";
import { useEffect, useLayoutEffect, useMemo, useState } from "preact/hooks";
import { AccessPage, Login } from "./access";
import { LOGGED_OUT, may, request, type Caller, type Refusal, type Role } from "./api";
import { claimDrafts } from "./drafts";
import { CatalogPage } from "./catalog";
import { ClusterPage } from "./cluster";
import { DataSetsPage } from "./data-sets";
import { JobPage } from "./job/page";
import { JobsPage } from "./jobs";
import { followLogout, isLogoutPending, logOut } from "./logout";
import { Empty, Lazy, Loading, NeedsRole, Problem, Session, THEME_CHANGED, useTheme } from "./parts";
import { Connection, type Live } from "./socket";
import "./style.css";

const SECTIONS: [path: string, label: string, role: Role][] = [
  ["jobs", "Jobs", "VIEWER"],
  ["cluster", "Cluster", "VIEWER"],
  ["sql", "SQL", "OPERATOR"],
  ["catalog", "Catalog", "OPERATOR"],
  ["data-sets", "Data sets", "OPERATOR"],
  ["submit", "Submit", "OPERATOR"],
  ["access", "Access", "ADMIN"],
];
const prefersDark = matchMedia("(prefers-color-scheme: dark)");

function applyTheme(): void {
  document.documentElement.dataset.theme = localStorage.getItem("theme") ?? (prefersDark.matches ? "dark" : "light");
  dispatchEvent(new Event(THEME_CHANGED));
}

function usePath(): string[] {
  const read = (): string[] => location.hash.replace(/\?.*/, "").split("/").slice(1).filter(Boolean);
  const [path, setPath] = useState(read);
  // Before the first frame, so that no change of the address is missed.
  useLayoutEffect(() => {
    const follow = (): void => setPath(read());
    addEventListener("hashchange", follow);
    return () => removeEventListener("hashchange", follow);
  }, []);
  return path.length ? path : ["jobs"];
}

function Page({ path, live, caller }: { path: string[]; live: Live; caller: Caller }): JSX.Element {
  const role = SECTIONS.find(([section]) => section === path[0])?.[2];
  if (!role) return <><h1>Not found</h1><Empty title="There is no such page"><a href="#/jobs">Show all jobs</a></Empty></>;
  if (!may(caller, role)) return <><h1>Not allowed</h1><NeedsRole role={role.toLowerCase()} /></>;
  if (path[0] === "sql") return <Lazy key="sql" load={() => import("./editor/sql")} show={({ SqlPage }) => <SqlPage />} />;
  if (path[0] === "submit") return <Lazy key="submit" load={() => import("./editor/submit")} show={({ SubmitPage }) => <SubmitPage />} />;
  if (path[0] === "access") return <AccessPage />;
  if (path[0] === "catalog") return <CatalogPage />;
  if (path[0] === "data-sets") return <DataSetsPage />;
  if (path[0] === "jobs" && path[1]) return <JobPage key={path[1]} idOrName={path[1]} live={live} tab={path.slice(2)} />;
  if (live.refusal) return <Problem>{live.refusal}</Problem>;
  const { update } = live;
  if (!update || update.job) return <Loading />;
  return path[0] === "cluster" ? <ClusterPage update={update} /> : <JobsPage update={update} />;
}

function Frame({ caller }: { caller: Caller }): JSX.Element {
  const path = usePath();
  const [live, setLive] = useState<Live>({ update: null, samples: [], outage: null, refusal: null });
  const session = useMemo(() => ({ caller, connection: new Connection(setLive) }), []);
  useEffect(() => () => session.connection.close(), []);
  const other = useTheme() === "dark" ? "light" : "dark";
  const switchTheme = (): void => {
    localStorage.setItem("theme", other);
    applyTheme();
  };
  return (
    <Session.Provider value={session}>
      <header class="top">
        <a class="brand" href="#/jobs">Weir</a>
        <nav aria-label="Sections">
          {SECTIONS.filter(([, , role]) => may(caller, role)).map(([section, label]) => (
            <a href={`#/${section}`} aria-current={section === path[0] ? "page" : undefined}>{label}</a>
          ))}
          <a href="manual/" target="_blank">Manual</a>
        </nav>
        <span class="muted">{caller.has_token ? `${caller.name} · ${caller.role.toLowerCase()} · ` : ""}Times in UTC</span>
        <button class="quiet" onClick={switchTheme}>{other === "dark" ? "Dark" : "Light"} theme</button>
        {caller.has_token && <button class="quiet" onClick={logOut}>Log out</button>}
      </header>
      <main>
        {live.outage && <div class="notice warning" role="alert">{live.outage} What is shown may be out of date.</div>}
        {live.isPolling && !live.outage && (
          <div class="notice" role="status">No WebSocket opens, so this page polls and maps stand still. A proxy may not pass on WebSockets, or the gateway has too many open tabs.</div>
        )}
        <Page path={path} live={live} caller={caller} />
      </main>
    </Session.Provider>
  );
}

function App(): JSX.Element {
  const [state, setState] = useState<Caller | "logged out" | Refusal | null>(null);
  const enter = (caller: Caller): void => {
    if (caller.has_token) claimDrafts(caller.name);
    setState(caller);
  };
  useEffect(() => {
    addEventListener(LOGGED_OUT, () => setState("logged out"));
    addEventListener("storage", followLogout);
    const ask = (): Promise<void> =>
      request<Caller>("GET", "/api/caller").then(enter, (refusal: Refusal) => {
        if (refusal.status === 401) return;
        setState(refusal);
        setTimeout(ask, 2000);
      });
    void (isLogoutPending() ? logOut() : ask());
  }, []);
  if (state === "logged out") return <Login done={enter} />;
  if (state instanceof Error) return <main><h1>Weir</h1><Problem>{state.message}</Problem></main>;
  return state ? <Frame caller={state} /> : <main><Loading /></main>;
}

applyTheme();
prefersDark.addEventListener("change", applyTheme);
render(<App />, document.body.appendChild(Object.assign(document.createElement("div"), { id: "app" })));

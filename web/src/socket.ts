// The one WebSocket of a tab. `crates/gateway/src/socket.rs` is the other side.
import { address, LOGGED_OUT, request, type Job, type Refusal, type Sample, type Update } from "./api";

const RECONNECT_MS = 1000;
/** Updates come each second, so after this silence what the page shows is old. */
const SILENT_MS = 4000;
/** The gateway waits ten seconds for a leader. A longer silence is a broken connection. */
const BROKEN_MS = 15000;
const SAMPLES_MAX = 1800;
const DISCONNECTED = "Disconnected from the cluster. Trying again…";

export interface Page { job?: string; map?: string }
export interface Legend { statuses: string[]; is_cut: boolean }
export interface Selected { id: string | null; point: number | null }

/** The map of a page. */
export interface MapListener {
  /** The points have new numbers from now on. */
  reset(): void;
  legend(legend: Legend): void;
  frame(frame: ArrayBuffer): void;
  selected(selected: Selected): void;
}

export interface Live {
  update: Update | null;
  samples: Sample[];
  /** Why nothing new comes, while that is so. */
  outage: string | null;
  /** Why the page cannot be shown. */
  refusal: string | null;
  /** Whether the gateway answers requests, but no WebSocket opens. */
  isPolling?: boolean;
}

interface Message extends Partial<Update> {
  page: number;
  problem?: { status: number; message: string };
  legend?: Legend;
  selected?: Selected;
}

export class Connection {
  live: Live = { update: null, samples: [], outage: null, refusal: null };
  private socket: WebSocket | null = null;
  private page: Page & { number: number } = { number: 0 };
  private map: MapListener | null = null;
  /** Frames before the page's first legend belong to the page before it. */
  private hasLegend = false;
  /** Sockets that were lost since one has opened. */
  private lostCount = 0;
  private isAsking = false;
  private heardAt = Date.now();
  private readonly watchdog = setInterval(() => this.check(), 1000);

  constructor(private readonly changed: (live: Live) => void) {
    this.connect();
  }

  close(): void {
    clearInterval(this.watchdog);
    const socket = this.socket;
    this.socket = null;
    socket?.close();
  }

  watchJob(job: string | undefined): void {
    if (job === this.page.job) return;
    this.page = { number: this.page.number, job };
    this.set({ update: null, samples: [], refusal: null });
    this.watch();
  }

  /** Returns the function that ends it. */
  watchMap(map: string, listener: MapListener): () => void {
    const show = (map: string | undefined, listener: MapListener | null): void => {
      [this.page.map, this.map] = [map, listener];
      this.watch();
    };
    show(map, listener);
    return () => void (this.map === listener && show(undefined, null));
  }

  /** Asks for the row of a point, or the point of a row. */
  select(what: { point: number } | { row: string }): void {
    this.send(what);
  }

  private watch(): void {
    this.page.number++;
    this.hasLegend = false;
    this.send({ watch: this.page });
  }

  private send(wish: unknown): void {
    if (this.socket?.readyState === WebSocket.OPEN) this.socket.send(JSON.stringify(wish));
  }

  private set(change: Partial<Live>): void {
    this.live = { ...this.live, ...change };
    this.changed(this.live);
  }

  private connect(): void {
    const socket = new WebSocket(address("/api/socket").href.replace("http", "ws"));
    [this.socket, this.heardAt, socket.binaryType] = [socket, Date.now(), "arraybuffer"];
    socket.onopen = () => {
      this.lostCount = 0;
      this.set({ isPolling: false });
      this.watch();
    };
    socket.onmessage = ({ data }) => this.socket === socket && this.take(data);
    socket.onclose = () => this.lose(socket);
  }

  private lose(socket: WebSocket): void {
    if (this.socket !== socket) return;
    socket.onclose = null;
    socket.close();
    if (this.lostCount++ === 0) this.set({ outage: DISCONNECTED });
    setTimeout(async () => {
      // A browser does not tell why a socket was refused. This does, if the token has ended.
      await request("GET", "/api/caller").catch(() => null);
      if (this.socket === socket) this.connect();
    }, RECONNECT_MS);
  }

  /** Asks for what the socket would bring, as behind a proxy that passes on no WebSockets. */
  private async poll(): Promise<void> {
    const { number, job: id } = this.page;
    const get = <T>(path: string): Promise<T> => request<T>("GET", `/api/${path}`, undefined, AbortSignal.timeout(BROKEN_MS));
    const isWanted = (): boolean => this.lostCount > 0 && number === this.page.number;
    this.isAsking = true;
    try {
      const [workers, coordinators, job, rest] = await Promise.all([
        get<Update["workers"]>("workers"),
        get<Update["coordinators"]>("coordinators"),
        id ? get<Job>(`jobs/${id}`) : null,
        get<Partial<Update>>(id ? `jobs/${id}/samples?after_unix_ms=${this.live.samples.at(-1)?.at_unix_ms ?? 0}` : "jobs"),
      ]);
      if (!isWanted()) return;
      this.set({ isPolling: true });
      this.show({ page: number, now_unix_ms: Date.now(), jobs: [], workers, coordinators, job, ...rest });
    } catch (error) {
      if (!isWanted()) return;
      if ((error as Refusal).status) this.show({ page: number, problem: error as Refusal });
      else this.set({ outage: DISCONNECTED });
    } finally {
      this.isAsking = false;
    }
  }

  private check(): void {
    if (this.lostCount > 1 && !this.isAsking && !document.hidden) void this.poll();
    const silence = Date.now() - this.heardAt;
    if (!this.socket?.onclose) return;
    if (silence > BROKEN_MS) this.lose(this.socket);
    else if (silence > SILENT_MS && !this.live.outage && !this.live.isPolling) this.set({ outage: "The cluster does not answer. Waiting for it…" });
  }

  private take(data: string | ArrayBuffer): void {
    if (typeof data !== "string") {
      if (!this.hasLegend) return;
      this.map?.frame(data);
      return this.send("frame");
    }
    const message: Message = JSON.parse(data);
    if (message.problem?.status === 401) dispatchEvent(new Event(LOGGED_OUT));
    if (message.page !== this.page.number) return;
    if (message.selected) return this.map?.selected(message.selected);
    if (message.legend) {
      if (!this.hasLegend) this.map?.reset();
      this.hasLegend = true;
      return this.map?.legend(message.legend);
    }
    this.heardAt = Date.now();
    this.send("update");
    this.show(message);
  }

  private show(message: Message): void {
    if (message.problem) {
      const { status, message: why } = message.problem;
      return this.set(status < 500 ? { refusal: why, outage: null } : { outage: `The cluster does not answer: ${why}` });
    }
    const first = message.samples?.[0]?.at_unix_ms ?? Infinity;
    const samples = [...this.live.samples.filter((sample) => sample.at_unix_ms < first), ...(message.samples ?? [])];
    this.set({ update: message as Update, samples: samples.slice(-SAMPLES_MAX), outage: null, refusal: null });
  }
}

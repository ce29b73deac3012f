// The login page, and the page of tokens and the audit log.
import type { JSX, TargetedSubmitEvent } from "preact";
import { useState } from "preact/hooks";
import { request, type Caller, type Role } from "./api";
import { sentence, time } from "./format";
import { dropLogout, isLogoutPending } from "./logout";
import { Card, Confirm, Download, Empty, Field, Loading, Problem, Table, useCaller, useFetch, useTitle } from "./parts";

interface Token { name: string; role: Role; jobs: string; created_at_unix_ms: number; expires_at_unix_ms: number }
interface AuditEntry { at_unix_ms: number; principal: string; verb: string; object: string; outcome: string }

const DAY_MS = 86_400_000;

export function Login({ done }: { done(caller: Caller): void }): JSX.Element {
  useTitle("Log in");
  const [error, setError] = useState<string | null>(null);
  const submit = (event: TargetedSubmitEvent<HTMLFormElement>): void => {
    event.preventDefault();
    const token = new FormData(event.currentTarget).get("token");
    const enter = (caller: Caller): void => {
      dropLogout();
      done(caller);
    };
    request<Caller>("POST", "/api/login", { token }).then(enter, (refusal: Error) => setError(refusal.message));
  };
  return (
    <main class="login">
      <form class="card" onSubmit={submit}>
        <h1 class="brand">Log in to Weir</h1>
        {isLogoutPending() && (
          <div class="notice warning" role="status">
            You are logged out, but the browser keeps your token until this page reaches the gateway. On a shared computer, delete this site's cookies.
          </div>
        )}
        <Field label="Token"><input name="token" type="password" autocomplete="current-password" required autofocus /></Field>
        {error && <Problem>{error}</Problem>}
        <button class="primary">Log in</button>
        <p class="muted">An admin makes a token with <code>weir token create NAME --role viewer</code>.</p>
      </form>
    </main>
  );
}

function NewToken({ made }: { made(): void }): JSX.Element {
  const create = async (form: FormData): Promise<JSX.Element> => {
    const wanted = { name: form.get("name"), role: form.get("role"), jobs: `${form.get("jobs")}`.trim(), lifetime_ms: Number(form.get("days")) * DAY_MS };
    const { secret } = await request<{ secret: string }>("POST", "/api/tokens", wanted);
    made();
    return <>Copy the token now. The cluster keeps only a hash of it. <code class="secret">{secret}</code></>;
  };
  // The first token closes the cluster, which would log this page out before the token is read.
  if (!useCaller().has_token) return <></>;
  return (
    <Confirm label="New token" title="Make a token" confirm="Make token" act={create}>
      <Field label="Name"><input name="name" required pattern="[A-Za-z0-9][\w.@\-]*" maxLength={64} /></Field>
      <Field label="Role">
        <select name="role">
          <option value="VIEWER">Viewer: sees jobs, metrics and maps</option>
          <option value="OPERATOR">Operator: also sees rows, and runs jobs</option>
          <option value="ADMIN">Admin: may do everything</option>
          <option value="PUSH">Push: only sends rows to named jobs</option>
        </select>
      </Field>
      <Field label="Jobs" hint="A pattern of names, such as fraud-*. Empty for all."><input name="jobs" /></Field>
      <Field label="Days until it expires" hint="Empty for never."><input name="days" type="number" min={1} max={36500} /></Field>
    </Confirm>
  );
}

export function AccessPage(): JSX.Element {
  useTitle("Access");
  const tokens = useFetch<{ tokens: Token[] }>("/api/tokens");
  const audit = useFetch<{ entries: AuditEntry[] }>("/api/audit", 5000);
  const revoke = (name: string): Promise<void> => request("DELETE", `/api/tokens/${encodeURIComponent(name)}`).then(tokens.reload);
  const headings = ["Time", "Principal", "Verb", "Object", "Outcome"];
  const entries = audit.data?.entries.map((entry) => [time(entry.at_unix_ms), entry.principal, entry.verb, entry.object, entry.outcome]);
  const error = tokens.error ?? audit.error;
  return (
    <>
      <div class="title"><h1>Access</h1></div>
      {error && <Problem>{error}</Problem>}
      <Card title="Tokens" aside={<NewToken made={tokens.reload} />}>
        {!tokens.data ? <Loading /> : tokens.data.tokens.length === 0 ? (
          <Empty title="This cluster has no tokens">
            From the first one on, everybody needs one. Make it with <code>weir token create NAME --role admin</code>.
          </Empty>
        ) : (
          <Table label="Tokens" columns={["Name", "Role", "Jobs", "Created", "Expires", "#"]} rows={tokens.data.tokens.map((token) => [
            token.name,
            sentence(token.role.toLowerCase()),
            <code>{token.jobs || "*"}</code>,
            time(token.created_at_unix_ms),
            token.expires_at_unix_ms ? time(token.expires_at_unix_ms) : "never",
            <Confirm key={token.name} label="Revoke" title={`Revoke ${token.name}?`} confirm="Revoke" isDangerous act={() => revoke(token.name)}>
              <p>Its holders are refused at once. Their jobs run on.</p>
            </Confirm>,
          ])} />
        )}
      </Card>
      <Card title="Audit log" aside={entries && <Download name="audit" rows={() => [headings, ...entries]} />}>
        {!entries ? <Loading /> : entries.length === 0
          ? <Empty title="This leader has recorded nothing yet" />
          : <Table label="Audit log" columns={headings} rows={entries.map(([at, ...rest]) => [<time>{at}</time>, ...rest])} />}
      </Card>
    </>
  );
}

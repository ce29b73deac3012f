// The tables and views of the cluster's catalog.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { replaceDraft, SQL_DRAFT } from "./drafts";
import { sentence } from "./format";
import { Card, Empty, Loading, Problem, Table, useFetch, useTitle } from "./parts";

interface Database { name: string; tables: string[]; views: string[] }

const quoted = (name: string): string => `\`${name.replaceAll("`", "``")}\``;

function Described({ database, name }: { database: string; name: string }): JSX.Element {
  const { data, error } = useFetch<{ columns: string[]; rows: string[][]; statement: string }>(`/api/sql/catalog/table?${new URLSearchParams({ database, name })}`);
  if (!data) return error ? <Problem>{error}</Problem> : <Loading />;
  const query = (): void => {
    replaceDraft(SQL_DRAFT, `SELECT * FROM ${["cluster", database, name].map(quoted).join(".")} LIMIT 100;\n`);
    location.hash = "#/sql";
  };
  return (
    <div>
      <Card title={`cluster.${database}.${name}`} aside={<button title="The SQL editor keeps its present text under “Earlier texts”" onClick={query}>Query</button>}>
        <Table label="Columns" columns={data.columns.map(sentence)} rows={data.rows} />
      </Card>
      <Card title="Declaration"><pre tabIndex={0}>{data.statement}</pre></Card>
    </div>
  );
}

export function CatalogPage(): JSX.Element {
  useTitle("Catalog");
  const { data, error } = useFetch<{ databases: Database[] }>("/api/sql/catalog");
  const [[search, setSearch], [chosen, choose]] = [useState(""), useState("")];
  const all = data?.databases.flatMap(({ name: database, tables, views }) =>
    [...tables, ...views].sort().map((name) => ({ id: JSON.stringify([database, name]), database, name, kind: views.includes(name) ? "view" : "table" })));
  const found = all?.filter(({ database, name }) => `${database}.${name}`.toLowerCase().includes(search.toLowerCase())) ?? [];
  const shown = all?.find(({ id }) => id === chosen) ?? all?.[0];
  return (
    <>
      <div class="title">
        <h1>Catalog</h1>
        <input type="search" aria-label="Search tables" placeholder="Search by name" onInput={(event) => setSearch(event.currentTarget.value)} />
      </div>
      {error ? <Problem>{error}</Problem> : !all ? <Loading /> : !shown ? (
        <div class="card"><Empty title="The cluster keeps no tables">Begin a <a href="#/sql">script</a> with <code>USE CATALOG cluster</code>, and its tables and views stay.</Empty></div>
      ) : (
        <div class="beside catalog">
          <Card title="Tables and views">
            {found.length === 0 ? <Empty title="No name matches" /> : (
              <div class="rows"><Table label="Tables and views" columns={["Name", "Database", "Kind"]} rows={found.map(({ id, database, name, kind }) => [
                <button class="link" aria-pressed={id === shown.id} onClick={() => choose(id)}>{name}</button>, database, kind,
              ])} /></div>
            )}
          </Card>
          <Described key={shown.id} database={shown.database} name={shown.name} />
        </div>
      )}
    </>
  );
}

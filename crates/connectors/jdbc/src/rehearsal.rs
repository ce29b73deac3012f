//! Scratch tables for `weir chaos`. They have the columns, keys and checks of the real table, but neither its
//! triggers nor its foreign keys.

use async_trait::async_trait;
use weir_connector_api::Result;
use weir_connector_api::rehearsal::{Scratch, ScratchContext, ScratchResource, changed, declared};
use weir_core::Value;
use weir_postgres::{TableName, refused};

use crate::address::Address;
use crate::dialect::Statement;
use crate::link::{Link, in_time};
use crate::marker::COMMITS;
use crate::options::SOURCE;
use crate::own_table::REJECTS;
use crate::sink::SinkSettings;

pub fn scratch(context: ScratchContext<'_>, sink: SinkSettings) -> Scratch {
    let table = TableName { name: context.name.to_owned(), ..sink.address.table.clone() };
    let quoted = sink.address.dialect.quote_table(&table);
    let settings = changed(context.settings, &[], [("table", Value::Text(quoted))]);
    let url = settings.get("url").and_then(Value::as_text).unwrap_or_default().to_ascii_lowercase();
    let is_postgres = url.trim_start_matches("jdbc:").starts_with("postgresql:");
    Scratch {
        source: SOURCE.name,
        source_settings: changed(&settings, &[], [("schema", declared(context.input.fields()))]),
        settings,
        may_repeat: sink.slots.is_none(),
        resource: Some(Box::new(ScratchTable {
            own: Address { table, ..sink.address.clone() },
            sink,
            is_postgres,
            shared: None,
        })),
    }
}

struct ScratchTable {
    sink: SinkSettings,
    own: Address,
    is_postgres: bool,
    /// `None` while nothing can have been created.
    shared: Option<Vec<SharedTable>>,
}

/// A table in which all sinks of a schema keep rows.
struct SharedTable {
    name: TableName,
    /// The column whose values end with the name of a sink's table.
    column: &'static str,
    was_missing: bool,
}

async fn texts(link: &mut Link, sql: String) -> Result<Vec<String>> {
    Ok(link.rows(Statement { sql, values: Vec::new() }).await?.into_iter().flatten().flatten().collect())
}

impl ScratchTable {
    /// A logical replica stops for good at the first row of a table that it lacks.
    async fn check_unpublished(&self, link: &mut Link) -> Result<()> {
        let name = &self.own.table.name;
        let sql = format!("SELECT pubname::text FROM pg_publication_tables WHERE tablename = '{name}'");
        let Some(publication) = texts(link, sql).await?.pop() else { return Ok(()) };
        Err(refused(format!(
            "the publication '{publication}' would send its rows to subscribers, which could stop them: \
             leave --scratch out, or use another database"
        )))
    }

    /// The copy of a `serial` column would draw from the sequence of the real table.
    async fn use_own_sequences(&self, link: &mut Link, table: &str) -> Result<()> {
        let name = &self.own.table.name;
        let sql = format!(
            "SELECT column_name::text FROM information_schema.columns \
             WHERE table_name = '{name}' AND column_default LIKE '%nextval(%'"
        );
        for (index, column) in texts(link, sql).await?.iter().enumerate() {
            let sequence = TableName { name: format!("{name}_s{index}"), ..self.own.table.clone() };
            let (sequence, column) = (link.dialect.quote_table(&sequence), link.dialect.quote(column));
            link.run(&format!("CREATE SEQUENCE {sequence} OWNED BY {table}.{column}")).await?;
            let next = format!("nextval(E'{}')", sequence.replace('\\', "\\\\").replace('\'', "''"));
            link.run(&format!("ALTER TABLE {table} ALTER {column} SET DEFAULT {next}")).await?;
        }
        Ok(())
    }

    async fn leave(&self, shared: &SharedTable) -> Result<()> {
        let mut link = Link::open(&self.own).await?;
        let Some(table) = in_time(link.session.describe(&shared.name)).await? else { return Ok(()) };
        let (table, column, name) = (table.quoted, shared.column, &self.own.table.name);
        link.begin().await?;
        link.run(&format!("DELETE FROM {table} WHERE RIGHT({column}, {}) = '{name}'", name.len())).await?;
        let any_row = format!("SELECT 'row' FROM {table} LIMIT 1");
        // Another job may have begun to use it. That shows only in the table of markers.
        let may_go = shared.was_missing && shared.name.name == COMMITS.name;
        if may_go && texts(&mut link, any_row.clone()).await?.is_empty() {
            link.run(&format!("LOCK TABLE {table}{}", if self.is_postgres { "" } else { " WRITE" })).await?;
            if texts(&mut link, any_row).await?.is_empty() {
                link.run(&format!("DROP TABLE {table}")).await?;
            }
        }
        link.commit().await
    }
}

#[async_trait]
impl ScratchResource for ScratchTable {
    fn describe(&self) -> String {
        format!(
            "the table {} in {}, a copy without triggers",
            self.own.dialect.quote_table(&self.own.table),
            self.own.server
        )
    }

    async fn create(&mut self) -> Result<()> {
        let mut link = Link::open(&self.own).await?;
        let real = link.table(&self.sink.address).await?.quoted;
        let (table, mut shared) = (link.dialect.quote_table(&self.own.table), Vec::new());
        self.shared = Some(Vec::new());
        if self.is_postgres {
            link.begin().await?;
            link.run(&format!("CREATE TABLE {table} (LIKE {real} INCLUDING ALL)")).await?;
            self.check_unpublished(&mut link).await?;
            self.use_own_sequences(&mut link, &table).await?;
            link.commit().await?;
        } else {
            link.run(&format!("CREATE TABLE {table} LIKE {real}")).await?;
        }
        let schema = link.table(&self.own).await?.name.schema;
        for (own, is_used) in [(COMMITS, self.sink.slots.is_some()), (REJECTS, self.sink.rejects)] {
            let name = TableName { schema: schema.clone(), name: own.name.to_owned() };
            if is_used {
                let was_missing = in_time(link.session.describe(&name)).await?.is_none();
                shared.push(SharedTable { name, column: own.columns[0], was_missing });
            }
        }
        self.shared = Some(shared);
        Ok(())
    }

    async fn rejected_rows(&self) -> Result<u64> {
        let rejects = self.shared.iter().flatten().find(|shared| shared.name.name == REJECTS.name);
        let Some(SharedTable { name, column, .. }) = rejects else { return Ok(0) };
        let mut link = Link::open(&self.own).await?;
        let Some(table) = in_time(link.session.describe(name)).await? else { return Ok(0) };
        let (table, name) = (table.quoted, &self.own.table.name);
        let sql = format!("SELECT CONCAT(COUNT(*)) FROM {table} WHERE {column} = '{name}'");
        texts(&mut link, sql).await?.concat().parse().map_err(|_| refused(format!("cannot count {table}")))
    }

    async fn remove(&mut self) -> Result<()> {
        let Some(shared) = &self.shared else { return Ok(()) };
        let table = self.own.dialect.quote_table(&self.own.table);
        Link::open(&self.own).await?.run(&format!("DROP TABLE IF EXISTS {table}")).await?;
        for shared in shared {
            self.leave(shared).await.map_err(|mut error| {
                error.message = format!("it is dropped, but its rows in {} stay: {error}", shared.name.name);
                error
            })?;
        }
        Ok(())
    }
}

//! The publication: whether it sends all changes of the table, and its creation. Publishing a table can make
//! the application's own updates fail, and a publication may have other subscribers. So Weir publishes a
//! table only where writes go on, and alters only publications that it has created.

use tokio_postgres::Client;
use weir_connector_api::Result;
use weir_postgres::{Table, quote};

use crate::inspect::{REBUILD, ask, ask_one, needs_full_identity, not_ready, only};
use crate::settings::SourceSettings;

/// The comment on a publication that Weir has created.
const MARK: &str = "Created by Weir, which adds the tables that its jobs read.";
/// From this version on, an update fails unless the generated columns of the replica identity are published.
const GENERATED_VERSION: i32 = 18_00_00;
const GENERATED: &str = "publish_generated_columns = stored";

/// Through JSON and `pg_depend`, because older servers lack columns and tables. Unless the publication lists
/// the table, the stamp has the way to it: through its schema, or through a parent.
const STATE: &str = "
    SELECT p.pubinsert AND p.pubupdate AND p.pubdelete AND p.pubtruncate AS has_all_kinds, p.pubviaroot,
        t.tablename IS NOT NULL AS has_table, r.oid IS NOT NULL AS lists_table,
        to_jsonb(t) ->> 'rowfilter' IS NULL
            AND coalesce(to_jsonb(t) -> 'attnames' ?& $4::text[], true) AS is_whole,
        to_jsonb(p) ->> 'pubgencols' IS NOT DISTINCT FROM 'n' AS omits_generated,
        coalesce(r.oid, p.oid)::text AS membership, obj_description(p.oid, 'pg_publication') AS comment,
        p.xmin::text AS altered_by, concat(CASE WHEN r.oid IS NULL AND NOT p.puballtables THEN ARRAY(
            SELECT concat(entry.objid, '/', own.xmin) FROM pg_depend own
            JOIN pg_depend target USING (refclassid, refobjid)
            JOIN pg_depend entry ON (entry.classid, entry.objid) = (target.classid, target.objid)
            WHERE own.classid = 'pg_class'::regclass AND own.objid = $5
                AND entry.refclassid = 'pg_publication'::regclass AND entry.refobjid = p.oid
            ORDER BY 1) END) AS stamp
    FROM pg_publication p LEFT JOIN pg_publication_rel r ON r.prpubid = p.oid AND r.prrelid = $5
    LEFT JOIN pg_publication_tables t
        ON t.pubname = p.pubname AND t.schemaname = $2::text AND t.tablename = $3::text
    WHERE p.pubname = $1::text";

/// A virtual column, if the table or a partition has the identity `FULL`, or if `$2` says that it needs it.
const VIRTUAL: &str = "
    SELECT attname::text FROM pg_attribute
    WHERE attrelid = $1 AND attgenerated = 'v' AND NOT attisdropped AND ($2 OR EXISTS (
        SELECT FROM pg_class WHERE relreplident = 'f'
            AND oid IN (SELECT $1 UNION SELECT relid::oid FROM pg_partition_tree($1::oid::regclass))))";

const MAY_PUBLISH: &str = "
    SELECT pg_has_role(relowner, 'USAGE') AND coalesce(
        (SELECT pg_has_role(pubowner, 'USAGE') FROM pg_publication WHERE pubname = $2::text),
        has_database_privilege(current_database(), 'CREATE'))
    FROM pg_class WHERE oid = $1";

/// The view lists a partitioned table only if the changes of its partitions are sent under its name.
const PUBLISHED_PARENT: &str = "
    SELECT t.pubname::text, own.id::regclass::text, parent.relid::text
    FROM unnest($1::oid[]) own(id) CROSS JOIN pg_partition_ancestors(own.id::regclass) parent
    JOIN pg_class c ON c.oid = parent.relid JOIN pg_namespace n ON n.oid = c.relnamespace
    JOIN pg_publication_tables t ON (t.schemaname, t.tablename) = (n.nspname, c.relname)
    WHERE c.oid <> own.id AND t.pubname::text = ANY ($2::text[])";

/// How a table is published.
#[derive(Debug, Default)]
pub struct Publication {
    /// The id of its entry; `None` if it is not published yet.
    pub membership: Option<String>,
    /// Whether the publication names the table itself.
    pub lists_table: bool,
    /// Its part of the identity's stamps.
    pub stamps: Vec<(String, String)>,
    /// What publishes the table, if it is not published yet.
    pub statement: String,
    /// Why the application's updates may fail under a publication that was there, and the fix.
    pub harm: Option<String>,
}

/// Checks that the publication sends all changes of these columns, or that Weir can make it so.
///
/// **Errors**: `postgres-cdc-setup`, with the fix.
pub async fn inspect(
    client: &Client,
    settings: &SourceSettings,
    table: &Table,
    columns: &[String],
    version: i32,
) -> Result<Publication> {
    let (schema, own) = (&table.name.schema, &table.name.name);
    let row = ask(client, STATE, &[&settings.publication, schema, own, &columns, &table.oid]).await?.pop();
    let is = |what: &str| row.as_ref().is_some_and(|row| row.get::<_, bool>(what));
    let has_generated = table.columns.iter().any(|column| column.is_generated);
    let mut harm = if has_generated { virtual_harm(client, settings, table).await? } else { None };
    // Only a table that is published with that identity already has nothing to lose.
    if let Some((problem, fix)) = harm.take_if(|_| !is("has_table") || table.replica_identity != 'f') {
        return Err(not_ready(problem, fix));
    }
    let (name, only) = (quote(&settings.publication), only(table));
    let Some(row) = &row else {
        // One for all tables would make updates fail in those without a replica identity.
        let more = if version >= GENERATED_VERSION { format!(", {GENERATED}") } else { String::new() };
        let statement = format!(
            "CREATE PUBLICATION {name} FOR TABLE {only} WITH (publish_via_partition_root = true{more}); \
             COMMENT ON PUBLICATION {name} IS '{MARK}'"
        );
        return Ok(Publication { statement, ..Publication::default() });
    };
    let (alter, omits_generated) =
        (format!("ALTER PUBLICATION {name}"), has_generated && is("omits_generated"));
    let first = if omits_generated { format!("{alter} SET ({GENERATED}); ") } else { String::new() };
    let add = format!("{first}{alter} ADD TABLE {only}");
    let reads_generated = table.columns.iter().any(|of| of.is_generated && columns.contains(&of.name));
    let needs_full = needs_full_identity(table, settings);
    let (problem, fix) = if !is("has_all_kinds") {
        let fix = format!("{first}{alter} SET (publish = 'insert, update, delete, truncate')");
        ("leaves out some kinds of changes", fix)
    } else if table.kind == 'p' && !is("pubviaroot") {
        ("names partitions instead of the table", format!("{alter} SET (publish_via_partition_root = true)"))
    } else if !is("has_table") && row.get::<_, Option<&str>>("comment") == Some(MARK) {
        return Ok(Publication { statement: add, ..Publication::default() });
    } else if !is("has_table") {
        ("does not have the table", add)
    } else if omits_generated
        && (reads_generated && !is("is_whole") || needs_full && table.replica_identity != 'f')
    {
        ("leaves out generated columns", format!("{alter} SET ({GENERATED})"))
    } else if !is("is_whole") {
        ("leaves out rows or columns of the table", format!("{alter} DROP TABLE {only}; {add}"))
    } else {
        let stored = (omits_generated && table.replica_identity == 'f').then(|| {
            format!(
                "updates of {} fail for its generated columns; run: {alter} SET ({GENERATED})",
                table.name
            )
        });
        return Ok(Publication {
            membership: row.get("membership"),
            lists_table: is("lists_table"),
            stamps: vec![
                ("publication".to_owned(), row.get("stamp")),
                ("options".to_owned(), row.get("altered_by")),
            ],
            statement: String::new(),
            harm: harm.map(|(problem, fix)| format!("{problem}; {fix}")).or(stored),
        });
    };
    Err(not_ready(format!("the publication {name} {problem}"), format!("run: {fix}")))
}

/// Checks that one stream of all these publications names each of these tables. It has a change only once,
/// under the topmost parent that any of them has, and does not tell the partition.
///
/// **Errors**: `postgres-cdc-setup`.
pub async fn check_parents(client: &Client, tables: &[u32], publications: &[&str]) -> Result<()> {
    let Some(row) = ask(client, PUBLISHED_PARENT, &[&tables, &publications]).await?.pop() else {
        return Ok(());
    };
    let (name, partition, parent): (_, &str, &str) = (quote(row.get(0)), row.get(1), row.get(2));
    Err(not_ready(
        format!("the publication {name} sends the changes of {partition} as those of {parent}"),
        format!("select the rows of {partition} from {parent}, and if the job has run, {REBUILD}"),
    ))
}

/// The problem with a virtual column, and its fix.
async fn virtual_harm(
    client: &Client,
    settings: &SourceSettings,
    table: &Table,
) -> Result<Option<(String, &'static str)>> {
    let needs_full = needs_full_identity(table, settings);
    Ok(ask(client, VIRTUAL, &[&table.oid, &needs_full]).await?.first().map(|row| {
        let (table, column): (_, &str) = (&table.name, row.get(0));
        let problem = format!(
            "the table {table} has the virtual generated column '{column}', so PostgreSQL refuses its \
             updates and deletes while it is published with REPLICA IDENTITY FULL"
        );
        let fix = "make the column STORED, or use a primary key and REPLICA IDENTITY DEFAULT with the \
                   changelog mode 'upsert'";
        (problem, fix)
    }))
}

/// Whether a server can publish a column, by its `pg_attribute.attgenerated`.
pub fn can_publish(generated: &str, version: i32) -> bool {
    generated.is_empty() || generated == "s" && version >= GENERATED_VERSION
}

impl Publication {
    /// Checks that the table is published, or that the job may publish it.
    ///
    /// **Errors**: `postgres-cdc-setup`, with the fix.
    pub async fn check_allowed(
        &self,
        client: &Client,
        settings: &SourceSettings,
        table: &Table,
    ) -> Result<()> {
        let who = if self.membership.is_some() {
            return Ok(());
        } else if !settings.may_publish {
            "the job".to_owned()
        } else if ask_one(client, MAY_PUBLISH, &[&table.oid, &settings.publication]).await?.get(0) {
            return Ok(());
        } else {
            format!("'{}'", settings.server.user)
        };
        let problem =
            format!("the table is not published, and {who} may not create or alter the publication");
        Err(not_ready(problem, format!("run: {}", self.statement)))
    }
}

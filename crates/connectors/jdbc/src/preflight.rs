//! Compares a sink with its table. What is missing is refused with the statement that adds it.

use arrow_schema::{DataType, Field, Fields, Schema};
use weir_connector_api::Result;
use weir_core::Changes;
use weir_core::batch::is_changing;
use weir_postgres::{UNREACHABLE, refused};

use crate::dialect::list;
use crate::link::{Link, in_time, missing};
use crate::marker::COMMITS;
use crate::own_table::REJECTS;
use crate::sink::{SinkSettings, written};
use crate::table::{Compares, Holds, Target, names};

/// A database that the coordinator does not reach is only a risk: it may be back soon, and workers check too.
pub fn or_risk(checked: Result<Vec<String>>) -> Result<Vec<String>> {
    match checked {
        Err(error) if error.code == UNREACHABLE => Ok(vec![format!("the table was not checked: {error}")]),
        other => other,
    }
}

/// Whether the table needs its changes in one order. One that cannot be asked may.
pub async fn needs_order(settings: &SinkSettings) -> bool {
    let asking = async {
        let table = Link::open(&settings.address).await?.table(&settings.address).await?;
        // The written columns are not known yet.
        let written = table.columns.iter().map(|column| &column.name);
        let key: Vec<&String> = settings.key.iter().collect();
        table.target(&key.iter().copied().chain(written).collect::<Vec<_>>(), &key)
    };
    match asking.await {
        Ok(target) => target.merges_keys() || target.ties_rows(),
        Err(_) => true,
    }
}

/// Checks the table and the rights, and creates the sink's own tables. Returns risks.
pub async fn check_sink(settings: &SinkSettings, input: &Schema) -> Result<Vec<String>> {
    let mut link = Link::open(&settings.address).await?;
    let target = target(&mut link, settings, &written(input)).await?;
    let rights: &[&str] = match (settings.key.is_empty(), is_changing(input)) {
        (true, _) => &["INSERT"],
        (false, false) => &["SELECT", "INSERT", "UPDATE"],
        (false, true) => &["SELECT", "INSERT", "UPDATE", "DELETE"],
    };
    link.check_rights(&target, rights).await?;
    for (own, is_used) in [(COMMITS, settings.slots.is_some()), (REJECTS, settings.rejects)] {
        if is_used {
            let table = own.beside(&mut link, &target.table).await?;
            link.check_rights(&table, own.rights).await?;
        }
    }
    let risks = collation_risks(&mut link, &target).await?;
    let has_uuid = target.key_columns().iter().any(|column| column.holds == Holds::Uuid);
    let single = (has_uuid && settings.is_ordered == Some(true) && !target.ties_rows()).then(|| {
        format!(
            "one subtask writes {}, since a UUID has several spellings. If each key is always spelled the \
             same, 'sink.ordered' = 'false' (in YAML 'ordered') writes in parallel",
            target.table.quoted
        )
    });
    // Rows are set aside when they are published, where the halves of updates are no longer known.
    let split = (settings.rejects && matches!(Changes::of(input), Changes::Full { .. })).then(|| {
        format!(
            "an update that goes to weir_rejects leaves its key without a row in {} if its halves arrive \
             apart, and an insert that goes there may undo the deletion before it. Without \
             'sink.rejects' (in YAML 'rejects') the job stops instead",
            target.table.quoted
        )
    });
    Ok(risks.into_iter().chain(single).chain(split).collect())
}

async fn collation_risks(link: &mut Link, target: &Target) -> Result<Vec<String>> {
    let mut risks = Vec::new();
    for column in target.key_columns() {
        let example = match column.compares {
            Compares::Collated => "'a' and 'A'",
            // A type of a fixed length pads in any collation.
            Compares::Padded if column.type_name.starts_with("varchar") => "'a' and 'a '",
            Compares::Padded | Compares::Bytes => continue,
        };
        let cure = match in_time(link.session.exact_collation()).await? {
            Some(name) => format!("The collation {name}"),
            None => "The type text in a deterministic collation".to_owned(),
        };
        risks.push(format!(
            "the collation of '{}' in {} can take different keys for equal, such as {example}: they share \
             one row, and a delete of either removes it. {cure} keeps them apart",
            column.name, target.table.quoted
        ));
    }
    Ok(risks)
}

/// The columns that a sink writes, if the table is fit for that.
pub async fn target(link: &mut Link, settings: &SinkSettings, fields: &Fields) -> Result<Target> {
    let SinkSettings { address, key, .. } = settings;
    let Some(table) = in_time(link.session.describe(&address.table)).await? else {
        return Err(missing(address, &format!(": run {}", creation(link, settings, fields).await?)));
    };
    let (dialect, quoted) = (address.dialect, &table.quoted);
    if let Some(reason) = &table.unwritable {
        return Err(refused(format!("{quoted} cannot be written, since {reason}")));
    }
    if let Some(cure) = table.volatile.as_ref().filter(|_| settings.slots.is_some()) {
        return Err(refused(format!("{quoted} would lose in a crash what it got exactly once: {cure}")));
    }
    for field in fields {
        let column = match table.column(field.name()) {
            Ok(column) => column,
            Err(error) => {
                let name = dialect.quote(field.name());
                let fitting = fitting_type(link, key, field).await?;
                return Err(refused(format!("{error}: run ALTER TABLE {quoted} ADD {name} {fitting}")));
            }
        };
        if column.is_generated {
            return Err(refused(format!("{quoted} generates its column '{}': leave it out", column.name)));
        }
        if !column.holds.takes(field.data_type()) {
            let fitting = fitting_type(link, key, field).await?;
            let cure = format!("cast it in the job, or make the column {fitting}");
            return Err(refused(table.mismatch(field, column, &cure)));
        }
    }
    let mut target = table.target(&names(fields), key)?;
    for column in &table.columns {
        let is_filled = column.is_nullable || column.has_default || column.is_generated;
        let wrong = match target.columns.iter().filter(|written| written.name == column.name).count() {
            0 if !is_filled => "is NOT NULL, and the job does not write it: write it, or give it a default",
            0 | 1 => continue,
            _ => "is written twice, under names that differ in case: leave one out",
        };
        return Err(refused(format!("the column '{}' of {quoted} {wrong}", column.name)));
    }
    // No unique index would find such a row again.
    target.key.iter().for_each(|index| target.columns[*index].is_nullable = false);
    if key.is_empty() {
        // Only for appends: an upsert would give an existing row another number.
        target.columns.iter_mut().for_each(|column| column.is_nullable |= column.is_auto_increment);
    } else {
        check_key(settings, &target)?;
    }
    Ok(target)
}

fn check_key(settings: &SinkSettings, target: &Target) -> Result<()> {
    let (dialect, table, key) = (settings.address.dialect, &target.table, target.key_columns());
    let has_key = |index: &Vec<String>| key.iter().all(|column| index.contains(&column.name));
    if !table.keys.iter().any(|index| index.len() == key.len() && has_key(index)) {
        let (quoted, columns) = (&table.quoted, list(&key, ", ", |column| dialect.quote(&column.name)));
        return Err(refused(format!(
            "an upsert needs a unique index on exactly its key: run ALTER TABLE {quoted} ADD UNIQUE \
             ({columns})"
        )));
    }
    Ok(())
}

/// The type of a column that takes all values of a field, and keeps different keys apart.
async fn fitting_type(link: &mut Link, key: &[String], field: &Field) -> Result<String> {
    let is_key = key.contains(field.name());
    let mut fitting = link.dialect.type_for(field.data_type(), is_key);
    if is_key
        && *field.data_type() == DataType::Utf8
        && let Some(collation) = in_time(link.session.exact_collation()).await?
    {
        fitting += &format!(" COLLATE {collation}");
    }
    Ok(fitting)
}

async fn creation(link: &mut Link, settings: &SinkSettings, fields: &Fields) -> Result<String> {
    let (dialect, key) = (settings.address.dialect, &settings.key);
    let mut definitions = Vec::new();
    for field in fields {
        definitions.push(format!(
            "{} {}",
            dialect.quote(field.name()),
            fitting_type(link, key, field).await?
        ));
    }
    let mut columns = definitions.join(", ");
    if !key.is_empty() {
        columns += &format!(", PRIMARY KEY ({})", list(key, ", ", |name| dialect.quote(name)));
    }
    Ok(format!("CREATE TABLE {} ({columns})", dialect.quote_table(&settings.address.table)))
}

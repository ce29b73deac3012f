//! The lookup table `jdbc`: the rows of a batch of keys, by one query. The operator caches and retries.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use async_trait::async_trait;
use futures::TryStreamExt;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use weir_connector_api::lookup::{FoundRows, LookupContext, LookupFactory, LookupProperties, LookupTable};
use weir_connector_api::places::Places;
use weir_connector_api::{OperatorError, Result, checked};
use weir_core::{Settings, Value};
use weir_postgres::refused;
use weir_postgres::values::suggestion;

use crate::address::Address;
use crate::decode::{Decoder, asked_fields, check_padding};
use crate::dialect::{Cause, CheckedRow};
use crate::encode::{Digits, Encoder, Style};
use crate::link::{Link, in_time};
use crate::options::LOOKUP;
use crate::piece::{Action, Piece};
use crate::preflight::or_risk;
use crate::scan::{printed, size_bytes};
use crate::source::read_schema;
use crate::table::Target;

/// The connections of a subtask. Servers allow about a hundred in all by default.
const CONNECTIONS_MAX: usize = 2;
/// The most that the keys of one request may find.
const ANSWER_BYTES_MAX: usize = 128 << 20;

/// Makes lookup tables that ask a database.
#[derive(Clone, Copy, Debug, Default)]
pub struct JdbcLookup;

struct JdbcTable {
    address: Address,
    schema: SchemaRef,
    key: Vec<String>,
    turns: Semaphore,
    /// A request takes its connection out, so one that is dropped leaves no answer for the next.
    idle: Mutex<Vec<(Link, Target)>>,
}

#[async_trait]
impl LookupFactory for JdbcLookup {
    fn kind(&self) -> &'static str {
        LOOKUP.name
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(Address::read(settings)?.places())
    }

    fn describe(&self, settings: &Settings<'_>, key: &[String]) -> Option<LookupProperties> {
        Some(LookupProperties { schema: JdbcTable::read(settings, key)?.schema, is_constant: false })
    }

    async fn preflight(&self, settings: &BTreeMap<String, Value>, key: &[String]) -> Result<Vec<String>> {
        let table = checked(settings, |settings| JdbcTable::read(settings, key))?;
        let checking = async {
            let (mut link, target) = table.connect().await?;
            link.check_rights(&target, &["SELECT"]).await?;
            check_padding(&table.address, table.schema.fields(), &target).map(|()| Vec::new())
        };
        or_risk(checking.await)
    }

    fn open(&self, context: LookupContext) -> Result<Arc<dyn LookupTable>> {
        Ok(Arc::new(checked(&context.settings, |settings| JdbcTable::read(settings, &context.key))?))
    }
}

impl JdbcTable {
    fn read(settings: &Settings<'_>, key: &[String]) -> Option<JdbcTable> {
        let (address, schema) = (Address::of_reader(settings), read_schema(settings));
        let (turns, idle) = (Semaphore::new(CONNECTIONS_MAX), Mutex::default());
        Some(JdbcTable { address: address?, schema: schema?, key: key.to_vec(), turns, idle })
    }

    async fn connect(&self) -> Result<(Link, Target)> {
        let mut link = Link::open(&self.address).await?;
        let target = self.target(&mut link).await?;
        Ok((link, target))
    }

    async fn target(&self, link: &mut Link) -> Result<Target> {
        let target = link.table(&self.address).await?.readable(self.schema.fields(), &self.key)?;
        for index in &target.key {
            let (field, column) = (self.schema.field(*index), &target.columns[*index]);
            if !column.holds.takes(field.data_type()) {
                let cure = format!("as a key, declare it as {}", suggestion(&column.printed_as));
                return Err(refused(target.table.mismatch(field, column, &cure)));
            }
        }
        Ok(target)
    }

    /// The lines of those of some keys that their columns can hold, and their indexes. Others have no rows.
    fn print(&self, target: &Target, keys: &RecordBatch, part: Range<usize>) -> (Piece, Vec<usize>) {
        let columns = target.key_columns().into_iter().zip(keys.columns()).zip(&self.key);
        let encoder = Encoder::new(columns.map(|((column, array), name)| {
            (column, array.as_ref(), Style { digits: Digits::Sought, shift: self.address.times.of(name) })
        }));
        let mut lines = Vec::new();
        let asked = part.filter(|row| encoder.line(*row, &mut lines).is_ok()).collect();
        (Piece { action: Action::Insert, lines: lines.into() }, asked)
    }

    /// The rows of each key.
    async fn ask(
        &self,
        link: &mut Link,
        target: &mut Target,
        keys: &RecordBatch,
    ) -> Result<Vec<Vec<CheckedRow>>> {
        let (mut found, mut has_looked) = (vec![Vec::new(); keys.num_rows()], false);
        let mut parts = vec![(0, keys.num_rows())];
        while let Some((start, end)) = parts.pop() {
            let (piece, asked) = self.print(target, keys, start..end);
            if asked.len() < end - start && !has_looked {
                // A migration may have made room for the others.
                (*target, has_looked) = (self.target(link).await?, true);
                parts.push((start, end));
                continue;
            }
            let Err(error) = self.query(link, target, (&piece, &asked), &mut found).await else { continue };
            // The database does not say which key its character set lacks.
            if Cause::of(&error) != Some(Cause::ForeignCharacter) || piece.lines.is_ascii() {
                return Err(error);
            }
            found[start..end].fill(Vec::new());
            if end - start > 1 {
                parts.extend([(start, start.midpoint(end)), (start.midpoint(end), end)]);
            }
        }
        Ok(found)
    }

    async fn query(
        &self,
        link: &mut Link,
        target: &Target,
        (piece, asked): (&Piece, &[usize]),
        found: &mut [Vec<CheckedRow>],
    ) -> Result<()> {
        let fields = asked_fields(&self.address, self.schema.fields(), target);
        let printed = printed(link.dialect, &target.columns, &fields);
        let mut bytes: usize = found.iter().flatten().map(|(row, _)| size_bytes(row)).sum();
        for query in link.dialect.find(target, &printed, piece)? {
            let mut rows = link.session.select_checked(query).await?;
            while let Some((mut row, invalid)) = rows.try_next().await? {
                bytes += size_bytes(&row);
                if bytes > ANSWER_BYTES_MAX {
                    return Err(refused(format!(
                        "one request has found more than 128 MiB in {}: look up by more columns, or by fewer \
                         keys at a time ('lookup.request-keys')",
                        target.table.quoted
                    )));
                }
                let index = row.remove(0).and_then(|place| asked.get(place.parse::<usize>().ok()?));
                let index = index.ok_or_else(|| OperatorError::internal("a row is of no key"))?;
                found[*index].push((row, invalid.into_iter().map(|column| column - 1).collect()));
            }
        }
        Ok(())
    }

    fn decode(&self, target: &Target, found: Vec<Vec<CheckedRow>>) -> Result<FoundRows> {
        let mut decoder = Decoder::new(&self.address, self.schema.fields(), target)?;
        let (mut counts, mut bad) = (Vec::with_capacity(found.len()), Vec::new());
        for rows in found {
            let (before, bad_before) = (decoder.rows.row_count(), bad.len());
            for row in rows {
                bad.extend(decoder.push(row)?.map(|bad| *bad));
            }
            if bad.len() > bad_before {
                decoder.rows.truncate(before);
            }
            counts.push((decoder.rows.row_count() - before) as u32);
        }
        Ok(FoundRows {
            rows: RecordBatch::try_new(Arc::clone(&self.schema), decoder.rows.finish())?,
            counts,
            bad,
        })
    }
}

#[async_trait]
impl LookupTable for JdbcTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    async fn find(&self, keys: &RecordBatch) -> Result<FoundRows> {
        let _turn = self.turns.acquire().await;
        let idle = self.idle.lock().pop();
        let (mut link, mut target) = match idle {
            Some(open) => open,
            None => self.connect().await?,
        };
        // What has closed this connection has closed the others too.
        let found = in_time(self.ask(&mut link, &mut target, keys))
            .await
            .inspect_err(|_| self.idle.lock().clear())?;
        let found = self.decode(&target, found);
        self.idle.lock().push((link, target));
        found
    }
}

//! Writes the items of a cut. Each carries a version, and DynamoDB takes it only if the item there has no
//! later version of the same run. So a request may be repeated, or come late, and sets no item back.

use async_trait::async_trait;
use futures::{TryStreamExt, stream};
use weir_connector_api::{CommitContext, Committable, CommittedCut, Result, SinkCommitter};
use xxhash_rust::xxh3::xxh3_64;

use crate::buffer::{Change, changes};
use crate::table::{INVALID, Link, Table, refused};

/// The attribute with an item's version.
pub const VERSION: &str = "_weir_version";
/// The attribute of a tombstone: the time from which it may be removed, in the seconds of DynamoDB's TTL.
pub const DELETED: &str = "_weir_deleted";
/// What a version adds to an item at most.
pub const VERSION_BYTES_MAX: usize = 100;
/// AWS refuses a request 15 minutes after it was signed.
const TOMBSTONE_SECONDS: i64 = 3600;
/// Equal passes, so that a repeated update needs no second request.
const IS_NOT_LATER: &str = "#v <= :own OR #v > :last";
const NOT_MET: &str = "ConditionalCheckFailedException";
const SUBTASKS_AT_ONCE: usize = 8;

/// The committer of a sink.
pub struct Publisher {
    pub link: Link,
    pub context: CommitContext,
}

/// The version of the items of a piece, as parts of requests.
struct Version {
    attribute: String,
    condition: String,
    /// The same, but false without an item.
    if_present: String,
}

impl Version {
    /// **Format**: 16 hexadecimal digits for the run of the sink, and then numbers. Each has a letter for its
    /// length before it, so that texts are ordered as the numbers are.
    fn new(context: &CommitContext, cut: &CommittedCut, output: &Committable, piece: u64) -> Version {
        let run = format!("{:016x}", xxh3_64(format!("{}/{}", context.incarnation, context.sink).as_bytes()));
        // The output of a savepoint comes before all of this job's own.
        let attempt = (cut.incarnation == context.incarnation).then_some(cut.attempt);
        let (term, attempt) = attempt.map_or((0, 0), |token| (token.term, token.attempt.0.into()));
        let mut text = run.clone();
        for number in [term, attempt, output.checkpoint.0, output.sequence.into(), piece] {
            let digits = format!("{number:x}");
            text.push(char::from(b'f' + digits.len() as u8));
            text.push_str(&digits);
        }
        let mut condition = serde_json::json!({
            "ConditionExpression": IS_NOT_LATER,
            "ExpressionAttributeNames": {"#v": VERSION},
            "ExpressionAttributeValues": {":own": {"S": text}, ":last": {"S": run + "~"}},
        });
        let (attribute, if_present) = (format!(r#""{VERSION}":{{"S":"{text}"}}"#), condition.to_string());
        condition["ConditionExpression"] = format!("attribute_not_exists(#v) OR {IS_NOT_LATER}").into();
        Version { attribute, condition: condition.to_string(), if_present }
    }
}

/// A JSON object with more members.
fn with(object: &str, members: &str) -> String {
    format!("{},{members}}}", object.strip_suffix('}').unwrap_or(object))
}

impl Publisher {
    async fn write_output(&self, table: &Table, cut: &CommittedCut, output: &Committable) -> Result<()> {
        let settings = &self.link.settings;
        let told = |field: &str| output.description.as_map()?.get(field)?.as_text();
        table.check_id(settings, told("id").filter(|_| told("table") == Some(&settings.place())))?;
        let mut memory = self.context.memory.buffer();
        for (number, piece) in (0..).zip(&output.pieces) {
            let (piece, version) = (piece.read().await?, Version::new(&self.context, cut, output, number));
            memory.set(2 * piece.len());
            let changes = Vec::from_iter(changes(&piece)?.into_iter().map(Ok));
            let write = |change| self.write(table, change, &version);
            stream::iter(changes).try_for_each_concurrent(settings.requests, write).await?;
        }
        Ok(())
    }

    async fn write(&self, table: &Table, change: Change<'_>, version: &Version) -> Result<()> {
        let Publisher { link, context } = self;
        let put = |item: &str| ("PutItem", "Item", with(item, &version.attribute));
        let (action, field, value) = match change {
            Change::Put(item) | Change::Replace(item) => put(&table.without_null_keys(item)?),
            Change::Delete(key) if link.settings.has_tombstones => {
                let end = context.clock.wall_unix_us() / 1_000_000 + TOMBSTONE_SECONDS;
                put(&with(key, &format!(r#""{DELETED}":{{"N":"{end}"}}"#)))
            }
            Change::Delete(key) => ("DeleteItem", "Key", key.to_owned()),
        };
        let members = format!(r#""TableName":{},"{field}":{value}"#, link.name);
        let ask = |condition: &str| link.ask(action, with(condition, &members), &context.control);
        // A late update must not create an item that was deleted since. Nobody sends its second request.
        let expects_item = matches!(change, Change::Replace(_)) && !link.settings.has_tombstones;
        let answer = match ask(if expects_item { &version.if_present } else { &version.condition }).await? {
            Err(error) if expects_item && error.code == NOT_MET => ask(&version.condition).await?,
            answer => answer,
        };
        let Err(error) = answer else { return Ok(()) };
        if error.code == NOT_MET {
            return Ok(());
        }
        // With an index that has just been added, the next try may succeed.
        let blames_item =
            [INVALID, "ItemCollectionSizeLimitExceededException"].contains(&error.code.as_str());
        if !blames_item || link.describe(&context.control).await? != *table {
            return Err(link.failure(error));
        }
        if !link.settings.skips_refused {
            let reason = format!(
                "it refuses an item of a completed checkpoint: {error}. Make the table take it, or set \
                 'sink.skip-refused-items' = 'true' (in YAML 'skip_refused_items'), and start from the last \
                 checkpoint"
            );
            return Err(refused(&link.settings, reason));
        }
        context.control.warn(&format!("items that DynamoDB refuses are skipped ({})", error.code));
        Ok(())
    }
}

#[async_trait]
impl SinkCommitter for Publisher {
    fn kept_context(&mut self) -> Option<&mut CommitContext> {
        Some(&mut self.context)
    }

    async fn publish(&mut self, cut: &CommittedCut, mut output: Vec<Committable>) -> Result<()> {
        let context = &self.context;
        context.control.advance()?;
        // A cut repeats output until its tasks hear that it is published.
        output.retain(|one| cut.incarnation != context.incarnation || one.checkpoint > context.published);
        if output.is_empty() {
            return Ok(());
        }
        let table = self.link.describe(&context.control).await?;
        let place = |one: &Committable| (one.checkpoint, one.sequence);
        output.sort_by_key(place);
        // The subtasks of one checkpoint have no key in common.
        let steps = Vec::from_iter(output.chunk_by(|one, next| place(one) == place(next)));
        for step in steps {
            let subtasks = Vec::from_iter(step.iter().map(Ok));
            let write = |one| self.write_output(&table, cut, one);
            stream::iter(subtasks).try_for_each_concurrent(SUBTASKS_AT_ONCE, write).await?;
        }
        Ok(())
    }
}

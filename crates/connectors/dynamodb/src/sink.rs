//! The sink `dynamodb_sink`: its settings and its factory.

use std::sync::Arc;
use std::time::Duration;

use arrow_array::new_empty_array;
use arrow_schema::Schema;
use async_trait::async_trait;
use weir_aws::Access;
use weir_connector_api::connector::{SinkProperties, default_to_at_least_once};
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::places::{DataSet, Endpoint, Places};
use weir_connector_api::reconcile::KeyedTarget;
use weir_connector_api::{
    CommitContext, CommitControl, Result, SettingsMap, Sink, SinkCommitter, SinkContext, SinkFactory,
    SinkWriter, SystemClock,
};
use weir_connector_kit::target_keys;
use weir_connector_spec::texts;
use weir_core::settings::nearest;
use weir_core::{Changes, Settings, SinkInput};

use crate::options::SINK;
use crate::publish::{DELETED, Publisher, VERSION};
use crate::table::{Link, UNREACHABLE};
use crate::value::Column;
use crate::writer::Writer;

/// How long a submission waits for DynamoDB.
const SUBMISSION_PATIENCE: Duration = Duration::from_secs(2);

const LATE_INSERT: &str = "the late insert of a frozen worker could bring its item back: set \
                           'sink.tombstones' (in YAML 'tombstones') to 'true', so that deleted items stay \
                           with the mark '_weir_deleted', or to 'false' to accept the risk";

/// The settings of `dynamodb_sink`.
pub struct SinkSettings {
    pub access: Access,
    pub table: String,
    /// Empty only before the submission has asked the table.
    pub key: Vec<String>,
    pub writes_ahead: bool,
    pub ignores_nulls: bool,
    pub requests: usize,
    /// How long a request is repeated while DynamoDB is unavailable.
    pub patience: Duration,
    pub has_tombstones: bool,
    pub skips_refused: bool,
    pub batch_items: usize,
    pub flush_items: usize,
    pub flush_interval: Duration,
    pub ignores_rollbacks: bool,
    pub local_times: Vec<String>,
    pub maps: Vec<String>,
}

impl SinkSettings {
    pub fn read(settings: &Settings<'_>) -> Option<SinkSettings> {
        let own = SINK.on(settings);
        let table: String = own.value("table");
        let access = Access::read(weir_aws::DYNAMODB, settings, table.split(':').nth(3));
        settings.allow("ignore_refused_updates");
        Some(SinkSettings {
            table,
            key: own.get("key").or(own.get("table_key")).unwrap_or_default(),
            writes_ahead: own.value::<&str>("delivery") == "exactly_once",
            ignores_nulls: own.value("ignore_nulls"),
            requests: own.value("requests"),
            patience: Duration::from_secs(if own.value("fail_on_error") { 5 } else { 300 }),
            has_tombstones: own.value("tombstones"),
            skips_refused: own.value("skip_refused_items"),
            batch_items: own.value("batch_items"),
            flush_items: own.value("flush_items"),
            flush_interval: own.value("flush_interval"),
            ignores_rollbacks: own.value("ignore_rollbacks"),
            local_times: own.value("local_times"),
            maps: own.value("maps"),
            access: access?,
        })
    }

    /// Whoever gives a job another endpoint or name means another table.
    pub fn place(&self) -> String {
        format!("{} {}", self.access.endpoint(), self.table)
    }

    fn check_columns(&self, settings: &Settings<'_>, input: &Schema) {
        for name in self.key.iter().filter(|name| input.index_of(name).is_err()) {
            let near = nearest(name, input.fields().iter().map(|field| field.name().as_str()));
            settings.problem_near(
                "key",
                format!("the input has no column '{name}' for the table's key"),
                near,
            );
        }
        for field in input.fields() {
            let name = field.name();
            if [VERSION, DELETED].contains(&name.as_str()) {
                settings.problem("table", format!("the sink writes '{name}' itself: rename the column"));
            } else if let Err(error) = Column::new(&new_empty_array(field.data_type()), name, self) {
                settings.problem("table", error.message);
            }
        }
    }
}

pub fn link_at_submission(settings: SinkSettings) -> Result<Link> {
    Link::new(SinkSettings { patience: SUBMISSION_PATIENCE, ..settings }, Arc::new(SystemClock::default()))
}

pub fn places(settings: &Settings<'_>) -> Option<Places> {
    let SinkSettings { access, table, .. } = SinkSettings::read(settings)?;
    let data_set = DataSet::at("dynamodb", Endpoint::of_http(access.endpoint()).as_ref(), table);
    Some(Places::of([data_set]).reaching("endpoint", access.destinations()))
}

/// Makes sinks that write to a table of DynamoDB.
#[derive(Clone, Copy, Debug, Default)]
pub struct DynamoDbSink;

impl SinkFactory for DynamoDbSink {
    fn kind(&self) -> &'static str {
        SINK.name
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(SinkSettings::read(settings)?))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        places(settings)
    }

    fn add_defaults_without_checkpoints(&self, settings: &mut SettingsMap) {
        default_to_at_least_once(settings);
    }
}

#[async_trait]
impl Sink for SinkSettings {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        self.check_columns(settings, input);
        if self.has_tombstones && !self.writes_ahead {
            settings.problem("tombstones", "they need checkpoints, and delivery exactly once");
        }
        let (key, changes) = (self.key.clone(), Changes::of(input));
        let is_key =
            |known: &Vec<String>| known.len() == key.len() && known.iter().all(|one| key.contains(one));
        let fits = key.is_empty() || changes.keys().is_none_or(|keys| keys.0.iter().any(is_key));
        if !fits && !settings.has("key") {
            let key = key.join(", ");
            let cure = format!("declare PRIMARY KEY ({key}) NOT ENFORCED, or in YAML set 'key'");
            settings.problem("table", format!("the input may update its rows by another key: {cure}"));
        }
        let takes = if fits { SinkInput::AnyChanges } else { SinkInput::FullChanges };
        let partition_by = Some(key).filter(|key| !key.is_empty());
        let may_insert_late = self.writes_ahead && !settings.has("tombstones");
        Some(SinkProperties {
            takes,
            partition_by,
            refuses_deletions: may_insert_late.then(|| LATE_INSERT.to_owned()),
            writes_ahead_without_slots: self.writes_ahead,
            ..SinkProperties::default()
        })
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        Some(division.by_key_groups())
    }

    async fn settings_at_submission(self: Box<Self>, given: &SettingsMap) -> Result<SettingsMap> {
        let mut added = self.access.settings_at_submission();
        if !given.contains_key("key") {
            let table = link_at_submission(*self)?.describe(&CommitControl::default()).await?;
            added.insert("table_key".to_owned(), texts(table.key()));
        }
        Ok(added)
    }

    async fn preflight(self: Box<Self>, input: &Schema) -> Result<Vec<String>> {
        let link = link_at_submission(*self)?;
        let table = match link.describe(&CommitControl::default()).await {
            Err(error) if error.code == UNREACHABLE => return Ok(vec![format!("not checked: {error}")]),
            found => found?,
        };
        table.check(&link.settings, input)?;
        link.check_rights(Changes::of(input).keys().is_some()).await?;
        Ok(Vec::new())
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let link = Link::new(*self, Arc::clone(&context.clock))?;
        Writer::open(link, context).await
    }

    fn keyed_target(&self, given: &SettingsMap, input: &Schema) -> Option<KeyedTarget> {
        Some(target_keys::target(self.key.clone(), crate::keys::KEYS, given, input))
    }

    /// Also for a sink that writes at once: its savepoint may be from a time when it did not.
    async fn committer(self: Box<Self>, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        let link = Link::new(*self, Arc::clone(&context.clock))?;
        Ok(Box::new(Publisher { link, context }))
    }
}

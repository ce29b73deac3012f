//! The factory of `mqtt_source`. Only a reader connects under an id that a running job may have.

use async_trait::async_trait;
use weir_connector_kit::configured::{ConfiguredSource, Rehearsal, SourceKind};
use weir_core::{Settings, Value};
use weir_formats::convert::Conversion;
use weir_formats::messages::{REGISTRY, registries};
use weir_operator_api::connector::SourceProperties;
use weir_operator_api::places::{DataSet, Destination, Places};
use weir_operator_api::promotion::{Effect, OnMirror, Outlook};
use weir_operator_api::rehearsal::{Reading, RehearsalInput};
use weir_operator_api::{OperatorError, ReaderContext, Result, SourceReader, Split};

use crate::broker::Broker;
use crate::filter;
use crate::options::{SOURCE, only_watch};
use crate::reader::SPLIT;
use crate::saved::{self, Origin};
use crate::session::{Subscriber, draw_client_id};
use crate::settings::SourceSettings;

/// Makes sources that subscribe to topics of an MQTT broker.
#[derive(Clone, Copy, Debug, Default)]
pub struct MqttSource;

fn places(settings: &Settings<'_>) -> Option<Places> {
    let endpoint = Broker::read(settings).and_then(|broker| broker.endpoint());
    let topics = settings.texts("topic").unwrap_or_default();
    let places = Places::of(topics.iter().map(|topic| DataSet::at("mqtt", endpoint.as_ref(), topic)));
    Some(places.reaching("url", [Destination::server(endpoint)]).reaching(REGISTRY, registries(settings)))
}

impl SourceSettings {
    /// The subscriber with this persistent session, or else with a temporary one of its own.
    pub fn subscriber(&self, session: Option<String>) -> Result<Subscriber> {
        Ok(Subscriber {
            broker: self.broker.clone(),
            expiry_s: if session.is_some() { self.session_expiry_s } else { 0 },
            client_id: session.map_or_else(|| draw_client_id(self.client_id.as_deref()), Ok)?,
            topics: self.topics.clone(),
            removed_topics: Vec::new(),
        })
    }

    /// Tries the login and the topics. It joins no group, whose messages would end with its session.
    async fn try_out(&self) -> Result<()> {
        let mut subscriber = self.subscriber(None)?;
        subscriber.topics.retain(|topic| !filter::is_shared(topic));
        subscriber.subscribe().await
    }
}

weir_connector_kit::source_factory!(MqttSource, SourceSettings);

#[async_trait]
impl ConfiguredSource for SourceSettings {
    type Factory = MqttSource;

    const KIND: SourceKind<Self> = SourceKind {
        ignores_parse_errors: |settings| Conversion::read(settings) == Conversion::FlinkOrNull,
        confirms_caught_up: true,
        ..SourceKind::new(SOURCE.name, places)
    };

    fn configure(_: &MqttSource, settings: &Settings<'_>) -> Option<Self> {
        Self::read(settings)
    }

    fn describe(self) -> SourceProperties {
        let schema = self.schema;
        SourceProperties { schema, is_bounded: false, can_project: false, parallelism_max: Some(1) }
    }

    /// A session whose id is drawn begins here, so that it has all messages since the submission.
    async fn enumerate(self, _parallelism: u32) -> Result<Vec<Split>> {
        let schema_versions = self.format.schema_versions().await?;
        let is_drawn = !self.is_temporary && self.client_id.is_none();
        let drawn_id = is_drawn.then(|| draw_client_id(None)).transpose()?;
        if is_drawn {
            self.subscriber(drawn_id.clone())?.subscribe().await?;
        } else {
            self.try_out().await?;
        }
        let origin = Origin {
            client_id: drawn_id.or(self.client_id).filter(|_| !self.is_temporary),
            topics: if is_drawn { self.topics } else { Vec::new() },
            schema_versions,
        };
        Ok(vec![Split { index: SPLIT, description: saved::store(&origin), position: None }])
    }

    async fn check_input(self) -> Result<()> {
        self.try_out().await
    }

    fn check_restore(self, descriptions: &[Value]) -> Result<()> {
        let Some(origin) = descriptions.first().map(saved::load::<Origin>).transpose()? else {
            return Ok(());
        };
        let is_own = |id: &String| self.client_id.as_ref().is_none_or(|own| own == id);
        let session = match origin.client_id {
            None if self.is_temporary => return Ok(()),
            None => "a temporary session".to_owned(),
            Some(id) if !self.is_temporary && is_own(&id) => return Ok(()),
            Some(id) => format!("the persistent session '{id}', where messages may wait"),
        };
        let message =
            format!("the state is of {session}: keep 'session' and 'client_id', or rename the source");
        Err(OperatorError::user("state-incompatible", message))
    }

    async fn resume_at_standby(self, _splits: &mut [Split], _on_mirror: OnMirror) -> Result<Outlook> {
        let outlook = match self.is_temporary {
            true => Outlook::new(Effect::MayLack, "its temporary session has kept no messages"),
            false => Outlook::new(Effect::Exact, "it takes the session over, if both sites share the broker"),
        };
        self.check_input().await.map(|()| outlook)
    }

    async fn rehearsal_input(self, rehearsal: Rehearsal<'_>) -> Result<RehearsalInput> {
        let mut settings = rehearsal.given.clone();
        only_watch(&mut settings);
        let note = Some("It gives the messages that are published while it is recorded.");
        Ok(RehearsalInput { note, ..rehearsal.input(settings, Reading::Open).await? })
    }

    async fn reader(self, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        crate::reader::open(self, context)
    }
}

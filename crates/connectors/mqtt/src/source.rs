//! The factory of `mqtt_source`. Only a reader connects under an id that a running job may have.

use async_trait::async_trait;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::places::{DataSet, Destination, Places};
use weir_connector_api::promotion::{Effect, OnMirror, Outlook};
use weir_connector_api::rehearsal::{Reading, RehearsalInput, RehearsalRequest};
use weir_connector_api::{OperatorError, ReaderContext, Result, Source, SourceFactory, SourceReader, Split};
use weir_core::{Settings, Value};
use weir_formats::messages::{REGISTRY, registries};
use xxhash_rust::xxh3::xxh3_64;

use crate::broker::Broker;
use crate::filter;
use crate::options::{SOURCE, only_watch};
use crate::reader::SPLIT;
use crate::saved::{self, Origin, Position};
use crate::session::{Subscriber, draw_client_id};
use crate::settings::SourceSettings;

/// How long a session waits for its first reader, which sets the real expiry. Nothing else would remove the
/// session of a submission that is refused after its splits are listed. **Units**: seconds.
const UNREAD_EXPIRY_S: u32 = 15 * 60;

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

    pub fn broker_hash(&self) -> u64 {
        xxh3_64(self.broker.to_string().as_bytes())
    }

    /// Lets a split begin its session anew if that was last at another address. Returns whether it was.
    fn move_session(&self, split: &mut Split) -> Result<bool> {
        let origin: Origin = saved::load(&split.description)?;
        let position = split.position.as_ref().map(saved::load::<Position>).transpose()?;
        let broker_hash = self.broker_hash();
        if position.as_ref().map_or(origin.broker_hash, |position| position.broker_hash) == broker_hash {
            return Ok(false);
        }
        split.description = saved::store(&Origin { broker_hash, topics: Vec::new(), ..origin });
        split.position =
            position.map(|position| saved::store(&Position { broker_hash, topics: Vec::new(), ..position }));
        Ok(true)
    }

    /// Tries the login and the topics. It joins no group, whose messages would end with its session.
    async fn try_out(&self) -> Result<()> {
        let mut subscriber = self.subscriber(None)?;
        subscriber.topics.retain(|topic| !filter::is_shared(topic));
        subscriber.subscribe().await
    }
}

impl SourceFactory for MqttSource {
    fn kind(&self) -> &'static str {
        SOURCE.name
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(SourceSettings::read(settings)?))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        places(settings)
    }
}

#[async_trait]
impl Source for SourceSettings {
    fn describe(&self) -> SourceProperties {
        SourceProperties {
            parallelism_max: Some(1),
            ignores_parse_errors: self.format.ignores_parse_errors(),
            confirms_caught_up: true,
            ..SourceProperties::new(self.schema.clone(), false)
        }
    }

    /// A session whose id is drawn begins here, so that it has all messages since the submission.
    async fn enumerate(self: Box<Self>, _parallelism: u32) -> Result<Vec<Split>> {
        let schema_versions = self.format.schema_versions().await?;
        let is_drawn = !self.is_temporary && self.client_id.is_none();
        let drawn_id = is_drawn.then(|| draw_client_id(None)).transpose()?;
        if is_drawn {
            let mut subscriber = self.subscriber(drawn_id.clone())?;
            subscriber.expiry_s = subscriber.expiry_s.min(UNREAD_EXPIRY_S);
            subscriber.subscribe().await?;
        } else {
            self.try_out().await?;
        }
        let origin = Origin {
            broker_hash: self.broker_hash(),
            client_id: drawn_id.or(self.client_id).filter(|_| !self.is_temporary),
            topics: if is_drawn { self.topics } else { Vec::new() },
            schema_versions,
        };
        Ok(vec![Split { index: SPLIT, description: saved::store(&origin), position: None }])
    }

    async fn check_input(self: Box<Self>) -> Result<()> {
        self.try_out().await
    }

    fn check_restore(&self, descriptions: &[Value]) -> Result<()> {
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

    async fn resume_at_standby(
        self: Box<Self>,
        splits: &mut [Split],
        _on_mirror: OnMirror,
    ) -> Result<Outlook> {
        let has_moved = splits.first_mut().map_or(Ok(false), |split| self.move_session(split))?;
        let outlook = if self.is_temporary {
            Outlook::new(Effect::MayLack, "its temporary session has kept no messages")
        } else if has_moved {
            let text = "its broker has another address here, and may lack the messages of its session";
            Outlook::new(Effect::MayLack, text).unfenced()
        } else {
            let text = "it takes the session over, which the other site takes back as long as its job runs";
            Outlook::new(Effect::Exact, text).unfenced()
        };
        self.check_input().await.map(|()| outlook)
    }

    async fn rehearsal_input(self: Box<Self>, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
        let mut settings = request.given.clone();
        only_watch(&mut settings);
        let note = Some("It gives the messages that are published while it is recorded.");
        Ok(RehearsalInput { note, ..request.input(settings, Reading::Open).await? })
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        crate::reader::open(*self, context)
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use rumqttc::v5::mqttbytes::v5::Packet;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use weir_testkit::TestSource;
    use weir_testkit::source_contract::SettingsMap;

    use super::*;

    fn settings_with(url: &str) -> SettingsMap {
        let list = |text: &str| Value::List(vec![text.into()]);
        let settings = [("url", url.into()), ("topic", list("trucks/+")), ("schema", list("n INT"))];
        SettingsMap::from_iter(settings.map(|(name, value)| (name.to_owned(), value)))
    }

    #[test]
    fn promotion_compares_with_the_address_that_was_read_last() {
        let [submitted, upgraded] = ["mqtt://127.0.0.1:1", "mqtt://127.0.0.1:2"]
            .map(|url| SourceSettings::read(&Settings::new("in", &settings_with(url))).unwrap());
        let topics = submitted.topics.clone();
        let origin = Origin {
            broker_hash: submitted.broker_hash(),
            client_id: None,
            topics: topics.clone(),
            schema_versions: Default::default(),
        };
        let position = Position { broker_hash: upgraded.broker_hash(), topics, ..Position::default() };
        let position = Some(saved::store(&position));
        let mut split = Split { index: SPLIT, description: saved::store(&origin), position };
        let moves = [&upgraded, &submitted, &submitted].map(|site| site.move_session(&mut split).unwrap());
        assert_eq!(moves, [false, true, false]);
    }

    #[tokio::test]
    async fn session_of_a_submission_expires_soon() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("mqtt://{}", listener.local_addr().unwrap());
        let settings = settings_with(&url);
        let first_packet = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut bytes = BytesMut::new();
            loop {
                assert_ne!(stream.read_buf(&mut bytes).await.unwrap(), 0);
                if let Ok(packet) = Packet::read(&mut bytes, None) {
                    return packet;
                }
            }
        };
        let (_, packet) = tokio::join!(MqttSource.configured(&settings).enumerate(1), first_packet);
        let Packet::Connect(connect, ..) = packet else { panic!("{packet:?}") };
        assert_eq!(connect.properties.unwrap().session_expiry_interval, Some(UNREAD_EXPIRY_S));
    }
}

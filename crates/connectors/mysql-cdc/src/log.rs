//! The binary log as a series of entries, which say where each transaction begins and ends.

use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use mysql_async::binlog::EventFlags;
use mysql_async::binlog::events::{Event, EventData, GtidEvent, RowsEventData, TableMapEvent};
use mysql_async::{BinlogStream, BinlogStreamRequest, Sid};
use weir_connector_api::{OperatorError, Result};
use weir_postgres::unreachable;

use crate::gtid::{FILE_START, Gtid, GtidSet, Place};
use crate::position::LogFile;
use crate::session::{Session, explain, in_time, not_ready};
use crate::settings::SourceSettings;

/// A chunk ends with the event that makes it this large.
const CHUNK_BYTES: u64 = 64 << 10;
/// With a UUID, readers do not disconnect each other even if their ids are equal. MySQL renamed both.
const AS_REPLICA: &str = "SET @master_heartbeat_period = 1000000000, @source_heartbeat_period = 1000000000, \
    @slave_uuid = UUID(), @replica_uuid = UUID()";

/// An event that matters. Each `end` is what a set gains at that point.
#[derive(Clone)]
pub enum Entry {
    Begin {
        gtid: Gtid,
        commit_us: u64,
    },
    /// The transaction is one of XA, with this name.
    XaStart(String),
    Map(TableMapEvent<'static>),
    Rows(RowsEventData<'static>),
    /// It has an `end` if it is the last event of its transaction. `database` is its session's default.
    Statement {
        sql: String,
        database: String,
        end: Option<Gtid>,
    },
    /// A commit, or without GTIDs also a place between two transactions.
    End(Gtid),
    /// The end of an XA transaction that is still to be decided.
    Prepare(Gtid),
    /// Without GTIDs, the next entries are from this file, which has the time of its creation.
    File(LogFile),
    /// The server has sent its log up to here.
    Heartbeat {
        file: Vec<u8>,
        offset: u64,
    },
    Unreadable(String),
}

impl Entry {
    pub fn end(&self) -> Option<&Gtid> {
        match self {
            Entry::End(end) | Entry::Prepare(end) => Some(end),
            Entry::Statement { end, .. } => end.as_ref(),
            _ => None,
        }
    }
}

/// How long a log is read.
#[derive(PartialEq)]
pub enum Until {
    Dropped,
    /// It does not wait for new transactions.
    ItsEnd,
}

pub struct Log<'a> {
    settings: &'a SourceSettings,
    events: BinlogStream,
    cursor: Cursor,
    /// What has come after the last chunk.
    rest: Vec<Entry>,
}

/// Where a log is.
#[derive(Default)]
struct Cursor {
    /// The end of the last event, if transactions are named by their places.
    place: Option<Place>,
    transaction: Option<Gtid>,
    /// Without a `BEGIN`, its only statement ends a transaction.
    has_begun: bool,
    /// The events of a compressed transaction have no places of their own.
    is_unpacking: bool,
}

impl<'a> Log<'a> {
    /// The log without the `known` transactions. Some of them may come all the same.
    pub async fn open(mut session: Session<'a>, known: &GtidSet, until: Until) -> Result<Log<'a>> {
        session.ask(AS_REPLICA).await?;
        let id = session.ask_one("SELECT CRC32(UUID()) | 1 << 31").await?.parse().unwrap_or(u32::MAX);
        let mut place = known.place();
        let file = place.as_ref().map(Place::file).unwrap_or_default();
        let request = BinlogStreamRequest::new(id);
        let request = if let Some(place) = &mut place {
            // The request has only 32 bits for it.
            if u32::try_from(place.offset).is_err() {
                place.offset = FILE_START;
            }
            request.with_filename(file.as_bytes()).with_pos(place.offset)
        } else {
            let known: std::io::Result<Vec<Sid<'static>>> = known.parts().map(|part| part.parse()).collect();
            let known = known.map_err(|error| not_ready(error, "correct the set of GTIDs"))?;
            request.with_gtid().with_gtid_set(known)
        };
        let request = if until == Until::ItsEnd { request.with_non_blocking() } else { request };
        let needs = session.needs("REPLICATION SLAVE ON *.*");
        let Session { connection, settings, .. } = session;
        let opening = async {
            let mut events = connection.get_binlog_stream(request).await?;
            // The name of the file, or a refusal.
            events.next().await.transpose()?;
            Ok(events)
        };
        let events = in_time(settings, opening).await.map_err(needs)?;
        Ok(Log { settings, events, cursor: Cursor { place, ..Cursor::default() }, rest: Vec::new() })
    }

    /// **Errors**: also the end of the stream. That proves nothing, since a killed thread ends it too.
    async fn event(&mut self) -> Result<Event> {
        in_time(self.settings, self.events.try_next()).await?.ok_or_else(|| self.ended())
    }

    fn ended(&self) -> OperatorError {
        unreachable(format!("{} has ended its log", self.settings.server))
    }

    pub async fn next(&mut self) -> Result<Entry> {
        loop {
            let event = self.event().await?;
            if let Some(entry) = self.cursor.take(&event) {
                return Ok(entry);
            }
        }
    }

    pub fn entries(self) -> impl Stream<Item = Result<Entry>> + 'a {
        futures::stream::unfold(self, |mut log| async move { Some((log.next().await, log)) })
    }

    /// What has arrived, up to the last end of a transaction if there is one; and whether it ends inside one.
    pub async fn chunk(&mut self) -> Result<(Vec<Entry>, bool)> {
        let mut entries = std::mem::take(&mut self.rest);
        let mut whole_count = 0;
        let mut bytes = 0;
        let mut next = Some(self.event().await?);
        while let Some(event) = next.take() {
            bytes += u64::from(event.header().event_size());
            entries.extend(self.cursor.take(&event));
            if self.cursor.transaction.is_none() {
                whole_count = entries.len();
            }
            if bytes < CHUNK_BYTES
                && let Some(ready) = self.events.try_next().now_or_never()
            {
                next =
                    Some(ready.map_err(|error| explain(self.settings, error))?.ok_or_else(|| self.ended())?);
            }
        }
        if whole_count == 0 {
            return Ok((entries, self.cursor.transaction.is_some()));
        }
        self.rest = entries.split_off(whole_count);
        Ok((entries, false))
    }
}

impl Cursor {
    fn take(&mut self, event: &Event) -> Option<Entry> {
        let data = match event.read_data() {
            Ok(data) => data.unwrap_or(EventData::UnknownEvent),
            Err(error) => return Some(Entry::Unreadable(error.to_string())),
        };
        let header = event.header();
        if let Err(reason) = self.advance(&data, header.log_pos()) {
            return Some(Entry::Unreadable(reason));
        }
        match data {
            EventData::GtidEvent(begin) => Some(self.begin(&begin, header.event_size())),
            EventData::AnonymousGtidEvent(begin) if self.place.is_some() => {
                Some(self.begin(&begin.0, header.event_size()))
            }
            EventData::XidEvent(_) => self.end().map(Entry::End),
            EventData::XaPrepareLogEvent(flags) => {
                let is_one_phase = flags.first() != Some(&0);
                self.end().map(if is_one_phase { Entry::End } else { Entry::Prepare })
            }
            EventData::QueryEvent(query) => self.statement(&query.query(), &query.schema()),
            EventData::ExecuteLoadQueryEvent(load) => self.statement(&load.query(), &load.schema()),
            EventData::TableMapEvent(map) => Some(Entry::Map(map.into_owned())),
            EventData::RowsEvent(rows) => Some(Entry::Rows(rows.into_owned())),
            EventData::HeartbeatEvent => {
                Some(Entry::Heartbeat { file: event.data().to_vec(), offset: header.log_pos().into() })
            }
            // Its events follow it.
            EventData::TransactionPayloadEvent(_) => {
                self.is_unpacking = true;
                None
            }
            EventData::FormatDescriptionEvent(_) => {
                let number = self.place.as_ref()?.number;
                Some(Entry::File(LogFile { number, exists_unix_s: header.timestamp().into() }))
            }
            EventData::RotateEvent(_)
            | EventData::PreviousGtidsEvent(_)
            | EventData::StopEvent
            | EventData::RowsQueryEvent(_)
            | EventData::IntvarEvent(_)
            | EventData::RandEvent(_)
            | EventData::UserVarEvent(_)
            | EventData::BeginLoadQueryEvent(_)
            | EventData::AppendBlockEvent(_)
            | EventData::ViewChangeEvent(_) => self.pass(),
            _ if header.flags().contains(EventFlags::LOG_EVENT_IGNORABLE_F) => self.pass(),
            _ => Some(Entry::Unreadable(format!("the log has an event of type {}", header.event_type_raw()))),
        }
    }

    /// Moves the place to the end of an event, whose header has the lower 32 bits of that.
    fn advance(&mut self, data: &EventData<'_>, event_end: u32) -> Result<(), String> {
        let Some(place) = &mut self.place else { return Ok(()) };
        match data {
            EventData::RotateEvent(next) => {
                let moved = Place::new(&place.server, &next.name(), next.position().max(FILE_START));
                *place = moved.ok_or_else(|| format!("the log goes on in the file '{}'", next.name()))?;
            }
            EventData::HeartbeatEvent => {}
            // The server repeats the first event of a file without its place.
            _ if event_end == 0 || self.is_unpacking => {}
            _ => place.offset += u64::from(event_end.wrapping_sub(place.offset as u32)),
        }
        Ok(())
    }

    fn begin(&mut self, event: &GtidEvent, event_bytes: u32) -> Entry {
        let gtid = match &self.place {
            Some(place) => place.first_byte_of(event_bytes),
            None => Gtid::of_event(event),
        };
        self.transaction = Some(gtid.clone());
        self.has_begun = false;
        Entry::Begin { gtid, commit_us: event.original_commit_timestamp() }
    }

    fn end(&mut self) -> Option<Gtid> {
        self.is_unpacking = false;
        let gtid = self.transaction.take();
        self.place.as_ref().map(Place::name).or(gtid)
    }

    fn pass(&mut self) -> Option<Entry> {
        let place = self.place.as_ref().filter(|_| self.transaction.is_none())?;
        Some(Entry::End(place.name()))
    }

    fn statement(&mut self, sql: &str, database: &str) -> Option<Entry> {
        let xid = sql.strip_prefix("XA START ");
        if xid.is_some() || sql == "BEGIN" {
            self.has_begun = true;
            return xid.map(|xid| Entry::XaStart(xid.to_owned()));
        }
        if sql == "COMMIT" {
            return self.end().map(Entry::End);
        }
        let end = if !self.has_begun || sql == "ROLLBACK" { self.end() } else { None };
        Some(Entry::Statement { sql: sql.to_owned(), database: database.to_owned(), end })
    }
}

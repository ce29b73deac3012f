//! A connection on which values arrive as text, for snapshots and for replication. `tokio-postgres` has no
//! replication, and gets binary values; a cast to text would not print what the changes do.
//!
//! **Source**: <https://www.postgresql.org/docs/current/protocol.html>

use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use postgres_protocol::IsNull;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::Header;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use weir_connector_api::{OperatorError, Result};
use weir_core::Clock;
use weir_postgres::values::SESSION_SETTINGS;
use weir_postgres::{Socket, of_state, refused, unreachable};

use crate::settings::SourceSettings;
use crate::shards::ShardName;

/// Most bytes that are read ahead of a whole message.
pub const READ_BYTES: usize = 256 << 10;

/// The advice for a server with too few slots or senders.
pub const SHARE_SLOT: &str = "give the job's tables one 'slot.name', which they then share";
/// The SQLSTATE of a slot that cannot be created for lack of room.
const ALL_SLOTS_IN_USE: &str = "53400";

/// The limits of a role must not end a snapshot, and policies must fail it instead of hiding rows.
const OWN_SETTINGS: [(&str, &str); 5] = [
    ("lock_timeout", "0"),
    ("statement_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("row_security", "off"),
    ("tcp_keepalives_idle", "60"),
];

/// Turns off the limits that only newer servers have. Older ones would refuse a login that names them.
pub const LIFT_NEWER_TIMEOUTS: &str = "
    SELECT set_config(name, '0', false) FROM unnest(ARRAY['idle_session_timeout', 'transaction_timeout']) name
    WHERE current_setting(name, true) <> '0'";

/// The values of a row; `None` is null.
pub type Row = Vec<Option<Bytes>>;

/// Which commands a connection takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// SQL, with parameters.
    Queries,
    /// Those of logical replication.
    Replication,
}

/// Opens connections under one `application_name`.
#[derive(Clone)]
pub struct Dialer {
    pub settings: Arc<SourceSettings>,
    pub application: String,
    pub clock: Arc<dyn Clock>,
}

/// A connection. Dropping it closes it.
pub struct Wire {
    pub incoming: Incoming,
    pub outgoing: Outgoing,
    /// The id of the server's process.
    pub process_id: u32,
}

/// What the server sends.
pub struct Incoming {
    socket: ReadHalf<Box<dyn Socket>>,
    buffer: BytesMut,
    dialer: Dialer,
    /// Whether the server may be silent for any time.
    pub is_patient: bool,
}

/// What is sent to the server.
pub struct Outgoing(WriteHalf<Box<dyn Socket>>);

/// The error for a message that breaks the protocol.
pub fn malformed() -> OperatorError {
    unreachable("PostgreSQL sent a message that Weir cannot read")
}

/// Takes a text that ends with a zero byte.
pub fn take_text(body: &mut Bytes) -> Option<String> {
    let text = body.split_to(body.iter().position(|byte| *byte == 0)?);
    body.advance(1);
    Some(String::from_utf8_lossy(&text).into_owned())
}

/// Takes `len` bytes.
pub fn take_bytes(body: &mut Bytes, len: i32) -> Option<Bytes> {
    usize::try_from(len).ok().filter(|len| *len <= body.len()).map(|len| body.split_to(len))
}

impl Dialer {
    /// The same with the settings for one of the source's tables.
    pub fn of_table(&self, name: Option<&ShardName>) -> Dialer {
        Dialer { settings: Arc::new(self.settings.of_table(name)), ..self.clone() }
    }

    /// Connects and logs in.
    pub async fn open(&self, mode: Mode) -> Result<Wire> {
        let server = &self.settings.server;
        let (socket, outgoing) = tokio::io::split(server.open_socket().await?);
        let incoming = Incoming { socket, buffer: BytesMut::new(), dialer: self.clone(), is_patient: false };
        let mut wire = Wire { incoming, outgoing: Outgoing(outgoing), process_id: 0 };
        let names = [
            ("user", server.user.as_str()),
            ("database", &server.database),
            ("application_name", &self.application),
            ("replication", if mode == Mode::Replication { "database" } else { "false" }),
        ];
        let parameters = names.into_iter().chain(SESSION_SETTINGS.iter().copied()).chain(OWN_SETTINGS);
        wire.outgoing.send(|out| frontend::startup_message(parameters, out)).await?;
        server.in_time(wire.log_in(&self.settings)).await?;
        wire.command(LIFT_NEWER_TIMEOUTS).await?;
        Ok(wire)
    }

    /// Limits the wait for an answer to the `silence_timeout`.
    pub async fn in_time<T>(&self, answer: impl Future<Output = Result<T>>) -> Result<T> {
        let SourceSettings { server, silence_timeout, .. } = &*self.settings;
        tokio::select! {
            biased;
            answer = answer => answer,
            () = self.clock.sleep(*silence_timeout) => {
                Err(unreachable(format!("{server} has been silent for {silence_timeout:?}")))
            }
        }
    }
}

impl Wire {
    async fn log_in(&mut self, SourceSettings { server, .. }: &SourceSettings) -> Result<()> {
        let missing = || refused(format!("{server} asks '{}' for a password: set 'password'", server.user));
        let password = || server.look_up_password()?.ok_or_else(missing);
        loop {
            let (tag, mut body) = self.incoming.message().await?;
            match (tag, body.try_get_u32().ok()) {
                (b'Z', _) => return Ok(()),
                (b'K', Some(process_id)) => self.process_id = process_id,
                (b'R', Some(0)) => {}
                (b'R', Some(3)) => {
                    let password = password()?;
                    self.outgoing.send(|out| frontend::password_message(password.as_bytes(), out)).await?;
                }
                (b'R', Some(5)) => {
                    let salt = body[..].try_into().map_err(|_| malformed())?;
                    let hash = md5_hash(server.user.as_bytes(), password()?.as_bytes(), salt);
                    self.outgoing.send(|out| frontend::password_message(hash.as_bytes(), out)).await?;
                }
                (b'R', Some(10)) => self.prove(&password()?).await?,
                (b'R', _) => {
                    return Err(refused(format!("{server} asks for a login other than by password")));
                }
                _ => return Err(malformed()),
            }
        }
    }

    /// SCRAM, in which the server proves that it knows the password too.
    async fn prove(&mut self, password: &str) -> Result<()> {
        let mut scram = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
        let failed = |error| refused("the server does not prove that it knows the password").because(error);
        self.outgoing
            .send(|out| frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), out))
            .await?;
        scram.update(&self.login_step(11).await?).map_err(failed)?;
        self.outgoing.send(|out| frontend::sasl_response(scram.message(), out)).await?;
        scram.finish(&self.login_step(12).await?).map_err(failed)
    }

    async fn login_step(&mut self, step: u32) -> Result<Bytes> {
        let (tag, mut body) = self.incoming.message().await?;
        (tag == b'R' && body.try_get_u32().ok() == Some(step)).then_some(body).ok_or_else(malformed)
    }

    /// Runs commands without parameters. Returns the values of the last row; nulls are empty.
    pub async fn command(&mut self, commands: &str) -> Result<Vec<String>> {
        self.outgoing.send(|out| frontend::query(commands, out)).await?;
        let mut last = Row::new();
        while let Some(row) = self.next_row().await? {
            last = row;
        }
        Ok(last.iter().map(|of| String::from_utf8_lossy(of.as_deref().unwrap_or_default()).into()).collect())
    }

    /// Starts a query whose rows [`Wire::next_row`] returns.
    pub async fn query(&mut self, sql: &str, parameters: &[String]) -> Result<()> {
        let write = |out: &mut BytesMut| {
            let value = |text: &String, out: &mut BytesMut| {
                out.extend_from_slice(text.as_bytes());
                Ok(IsNull::No)
            };
            frontend::parse("", sql, [], out)?;
            frontend::bind("", "", [], parameters, value, [], out)
                .map_err(|_| io::ErrorKind::InvalidInput)?;
            frontend::execute("", 0, out)?;
            frontend::sync(out);
            Ok(())
        };
        self.outgoing.send(write).await
    }

    /// The next row; `None` when the server is ready for the next command, or has begun to replicate.
    pub async fn next_row(&mut self) -> Result<Option<Row>> {
        loop {
            match self.incoming.message().await? {
                (b'D', body) => return data_row(body).map(Some).ok_or_else(malformed),
                (b'Z' | b'W', _) => return Ok(None),
                _ => {}
            }
        }
    }
}

fn data_row(mut body: Bytes) -> Option<Row> {
    let count = body.try_get_u16().ok()?;
    let mut row = Row::with_capacity(usize::from(count));
    for _ in 0..count {
        row.push(match body.try_get_i32().ok()? {
            -1 => None,
            len => Some(take_bytes(&mut body, len)?),
        });
    }
    Some(row)
}

impl Incoming {
    /// The tag and the body of the next message, if all of it has arrived. Notices are left out.
    ///
    /// **Errors**: the message is an error. The connection is of no further use.
    pub fn buffered(&mut self) -> Result<Option<(u8, Bytes)>> {
        while let Some(header) = Header::parse(&self.buffer).map_err(|_| malformed())? {
            let len = 1 + header.len() as usize;
            if self.buffer.len() < len {
                break;
            }
            let mut body = self.buffer.split_to(len).freeze();
            body.advance(5);
            match header.tag() {
                b'E' => return Err(self.server_error(body)),
                b'N' | b'S' => {}
                tag => return Ok(Some((tag, body))),
            }
        }
        Ok(None)
    }

    /// Waits for more bytes. **Cancel safety**: safe.
    pub async fn fill(&mut self) -> Result<()> {
        let Incoming { socket, buffer, dialer, is_patient } = self;
        if buffer.capacity() - buffer.len() < READ_BYTES / 8 {
            buffer.reserve(READ_BYTES);
        }
        let lost = || unreachable(format!("the connection to {} is lost", dialer.settings.server));
        let read = async {
            let mut limited = socket.take(READ_BYTES as u64);
            match limited.read_buf(buffer).await {
                Ok(0) => Err(lost()),
                Ok(_) => Ok(()),
                Err(error) => Err(lost().because(error)),
            }
        };
        if *is_patient { read.await } else { dialer.in_time(read).await }
    }

    /// Waits for the next message.
    pub async fn message(&mut self) -> Result<(u8, Bytes)> {
        loop {
            match self.buffered()? {
                Some(message) => return Ok(message),
                None => self.fill().await?,
            }
        }
    }

    fn server_error(&self, mut body: Bytes) -> OperatorError {
        let (mut state, mut said) = (String::new(), String::new());
        while let (Ok(field), Some(text)) = (body.try_get_u8(), take_text(&mut body)) {
            match field {
                b'C' => state = text,
                b'M' => said.insert_str(0, &text),
                b'D' => said.push_str(&format!(" ({text})")),
                _ => {}
            }
        }
        if state == ALL_SLOTS_IN_USE || said.contains("max_wal_senders") {
            said.push_str(&format!("; {SHARE_SLOT}, or raise the server's limit"));
        }
        let message = format!("{} says: {said} [{state}]", self.dialer.settings.server);
        of_state(&state, message)
    }
}

impl Outgoing {
    /// Sends the messages that `write` encodes.
    pub async fn send(&mut self, write: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> Result<()> {
        let mut out = BytesMut::new();
        write(&mut out).map_err(|error| refused("a name cannot be sent to PostgreSQL").because(error))?;
        let lost = |error| unreachable("the connection to PostgreSQL is lost").because(error);
        self.0.write_all(&out).await.map_err(lost)?;
        self.0.flush().await.map_err(lost)
    }
}

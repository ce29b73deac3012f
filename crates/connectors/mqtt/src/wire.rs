//! Cuts the bytes from a broker into packets (pure). `rumqttc` parses them, except for those that it takes
//! for errors: messages above the limit, and the short forms of DISCONNECT and CONNACK.

use bytes::{Buf, Bytes, BytesMut};
use rumqttc::v5::mqttbytes::Error;
use rumqttc::v5::mqttbytes::v5::{Packet, check};

/// The longest message that is read, with its topic and properties. The broker is not told, because it would
/// drop longer ones silently.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// The bytes before the topic's length in a packet above that limit.
const LONG_HEADER_BYTES: usize = 5;

const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x30;
const DISCONNECT: u8 = 0xE0;
const DUP_FLAG: u8 = 0b1000;
const QOS_FLAGS: u8 = 0b0110;

pub const PING: [u8; 2] = [0xC0, 0];
/// A DISCONNECT after which the broker keeps the session.
pub const LEAVE: [u8; 2] = [DISCONNECT, 0];
/// A DISCONNECT that sets the expiry of the session to zero.
pub const END_SESSION: [u8; 9] = [DISCONNECT, 7, 0, 5, 0x11, 0, 0, 0, 0];

/// The PUBACK of a packet id.
pub fn acknowledgement(id: u16) -> [u8; 4] {
    let [high, low] = id.to_be_bytes();
    [0x40, 2, high, low]
}

#[derive(Debug)]
pub struct Message {
    /// In UTF-8.
    pub topic: Bytes,
    pub payload: Bytes,
    /// Its packet id; 0 at QoS 0.
    pub id: u16,
    /// Whether the broker may have sent it before.
    pub is_redelivered: bool,
    /// The length of a packet whose payload was too long to be read.
    pub excess_length: Option<usize>,
}

#[derive(Debug)]
pub enum Incoming {
    Message(Message),
    /// With its reason code.
    Disconnect(u8),
    /// A CONNACK as versions before 5 have it.
    OldVersion,
    Other(Box<Packet>),
}

#[derive(Default)]
pub struct Packets {
    pub buffer: BytesMut,
    /// What is left of a message above the limit.
    bytes_to_skip: usize,
}

impl Packets {
    /// `None` if the buffer has no whole packet.
    pub fn take(&mut self) -> Result<Option<Incoming>, Error> {
        let skipped = self.bytes_to_skip.min(self.buffer.len());
        self.buffer.advance(skipped);
        self.bytes_to_skip -= skipped;
        let length = match check(self.buffer.iter(), Some(MESSAGE_BYTES_MAX as u32)) {
            Ok(header) => header.frame_length(),
            Err(Error::InsufficientBytes(_)) => return Ok(None),
            Err(Error::PayloadSizeLimitExceeded { pkt_size, .. }) if self.buffer[0] & 0xF0 == PUBLISH => {
                return Ok(self.take_excessive(pkt_size).map(Incoming::Message));
            }
            Err(error) => return Err(error),
        };
        let incoming = match self.buffer[..length] {
            [CONNACK, 2, ..] => Incoming::OldVersion,
            [DISCONNECT, ref rest @ ..] => {
                let mut after_length = rest.iter().skip_while(|byte| **byte >= 0x80).skip(1);
                Incoming::Disconnect(after_length.next().copied().unwrap_or(0))
            }
            _ => return Packet::read(&mut self.buffer, None).map(|packet| Some(packet.into())),
        };
        self.buffer.advance(length);
        Ok(Some(incoming))
    }

    fn take_excessive(&mut self, length: usize) -> Option<Message> {
        let (topic_length, rest) = self.buffer.get(LONG_HEADER_BYTES..)?.split_first_chunk()?;
        let (topic, rest) = rest.split_at_checked(u16::from_be_bytes(*topic_length).into())?;
        let (id, flags) = (u16::from_be_bytes(*rest.first_chunk()?), self.buffer[0]);
        self.bytes_to_skip = LONG_HEADER_BYTES + length;
        Some(Message {
            topic: as_text(Bytes::copy_from_slice(topic)),
            payload: Bytes::new(),
            id: if flags & QOS_FLAGS == 0 { 0 } else { id },
            is_redelivered: flags & DUP_FLAG != 0,
            excess_length: Some(length),
        })
    }
}

/// Not every broker refuses a topic that is not UTF-8.
fn as_text(topic: Bytes) -> Bytes {
    match std::str::from_utf8(&topic) {
        Ok(_) => topic,
        Err(_) => String::from_utf8_lossy(&topic).into_owned().into(),
    }
}

impl From<Packet> for Incoming {
    fn from(packet: Packet) -> Incoming {
        let Packet::Publish(publish) = packet else { return Incoming::Other(Box::new(packet)) };
        Incoming::Message(Message {
            topic: as_text(publish.topic),
            payload: publish.payload,
            id: publish.pkid,
            is_redelivered: publish.dup,
            excess_length: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_packets_are_read_however_they_are_cut() {
        let bytes = b"\x20\x02\x00\x01\xE0\x00\xE0\x01\x8E\xE0\x02\x8B\x00\x3A\x07\x00\x01\xFF\x00\x09\x00x";
        let (mut packets, mut found) = (Packets::default(), Vec::new());
        for byte in bytes {
            packets.buffer.extend_from_slice(&[*byte]);
            found.extend(packets.take().unwrap());
        }
        use Incoming::{Disconnect, OldVersion};
        let [OldVersion, Disconnect(0), Disconnect(0x8E), Disconnect(0x8B), Incoming::Message(last)] =
            &found[..]
        else {
            panic!("{found:?}");
        };
        assert_eq!((last.id, last.is_redelivered, &last.payload[..]), (9, true, &b"x"[..]));
        assert_eq!(last.topic, "\u{FFFD}");
    }
}

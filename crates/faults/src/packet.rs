//! What the network of a run has to know of a packet: who sends it to whom, and how a connection is reset
//! (pure). Called by `network.rs`. Anything but TCP over IPv4 is not looked into.

/// Longest packet; the size of the devices' largest frame.
pub const BYTES_MAX: usize = 65_000;

const IP_HEADER: usize = 20;
const TCP_HEADER: usize = 20;
const PROTOCOL_TCP: u8 = 6;
const SYN_OR_FIN: u8 = 0b11;
const RST: u8 = 0b100;
const ACK: u8 = 0b1_0000;

/// Addresses and numbers of a TCP segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Segment {
    /// Who sends it.
    pub source: [u8; 4],
    /// To whom.
    pub target: [u8; 4],
    /// The sender's port.
    pub source_port: u16,
    /// The receiver's port.
    pub target_port: u16,
    sequence: u32,
    acknowledged: u32,
    flags: u8,
}

/// The receiver of a packet over IPv4.
pub fn target(packet: &[u8]) -> Option<[u8; 4]> {
    (packet.first()? >> 4 == 4).then(|| packet.get(16..20)?.try_into().ok())?
}

/// Reads the head of a packet; `None` if it is no TCP segment over IPv4.
pub fn segment(packet: &[u8]) -> Option<Segment> {
    let first = *packet.first()?;
    if first >> 4 != 4 || *packet.get(9)? != PROTOCOL_TCP {
        return None;
    }
    let tcp = packet.get(usize::from(first & 15) * 4..)?;
    let short = |at: usize| Some(u16::from_be_bytes(tcp.get(at..at + 2)?.try_into().ok()?));
    let long = |at: usize| Some(u32::from_be_bytes(tcp.get(at..at + 4)?.try_into().ok()?));
    Some(Segment {
        source: packet.get(12..16)?.try_into().ok()?,
        target: packet.get(16..20)?.try_into().ok()?,
        source_port: short(0)?,
        target_port: short(2)?,
        sequence: long(4)?,
        acknowledged: long(8)?,
        flags: *tcp.get(13)?,
    })
}

impl Segment {
    /// Packets that end its connection on both sides, for the receiver first: each seems to come from the
    /// other side. `None` for a segment that begins or ends a connection itself.
    pub fn resets(&self) -> Option<[Vec<u8>; 2]> {
        if self.flags & (SYN_OR_FIN | RST) != 0 || self.flags & ACK == 0 {
            return None;
        }
        let back = Segment {
            source: self.target,
            target: self.source,
            source_port: self.target_port,
            target_port: self.source_port,
            // What the sender expects next, which is the only number that it believes.
            sequence: self.acknowledged,
            ..*self
        };
        Some([self.reset(), back.reset()])
    }

    fn reset(&self) -> Vec<u8> {
        let mut packet = vec![0; IP_HEADER + TCP_HEADER];
        packet[0] = 0x45;
        packet[3] = (IP_HEADER + TCP_HEADER) as u8;
        packet[8] = 64;
        packet[9] = PROTOCOL_TCP;
        packet[12..16].copy_from_slice(&self.source);
        packet[16..20].copy_from_slice(&self.target);
        let sum = checksum(&packet[..IP_HEADER], 0);
        packet[10..12].copy_from_slice(&sum.to_be_bytes());
        let tcp = &mut packet[IP_HEADER..];
        tcp[0..2].copy_from_slice(&self.source_port.to_be_bytes());
        tcp[2..4].copy_from_slice(&self.target_port.to_be_bytes());
        tcp[4..8].copy_from_slice(&self.sequence.to_be_bytes());
        tcp[12] = ((TCP_HEADER / 4) << 4) as u8;
        tcp[13] = RST;
        let sum = checksum(&packet[IP_HEADER..], pseudo_header(&packet));
        packet[IP_HEADER + 16..IP_HEADER + 18].copy_from_slice(&sum.to_be_bytes());
        packet
    }
}

/// What TCP adds up of the head of IP.
fn pseudo_header(packet: &[u8]) -> u32 {
    sum(&packet[12..20]) + u32::from(PROTOCOL_TCP) + (packet.len() - IP_HEADER) as u32
}

fn sum(bytes: &[u8]) -> u32 {
    bytes.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(*pair.get(1).unwrap_or(&0))).sum()
}

/// **Source**: RFC 1071.
fn checksum(bytes: &[u8], more: u32) -> u16 {
    let mut total = sum(bytes) + more;
    while total >> 16 != 0 {
        total = (total & 0xffff) + (total >> 16);
    }
    !(total as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data() -> Segment {
        Segment {
            source: [127, 0, 1, 2],
            target: [127, 0, 1, 3],
            source_port: 40_000,
            target_port: 6100,
            sequence: 7,
            acknowledged: 90,
            flags: ACK,
        }
    }

    #[test]
    fn resets_are_believed_by_both_sides() {
        let [to_receiver, to_sender] = data().resets().expect("a connection that is open");
        let (there, back) = (segment(&to_receiver).expect("TCP"), segment(&to_sender).expect("TCP"));
        assert_eq!((there.target, there.target_port, there.sequence), ([127, 0, 1, 3], 6100, 7));
        assert_eq!((back.target, back.target_port, back.sequence), ([127, 0, 1, 2], 40_000, 90));
        for packet in [to_receiver, to_sender] {
            // A right checksum makes the sum of everything zero.
            assert_eq!(checksum(&packet[..IP_HEADER], 0), 0);
            assert_eq!(checksum(&packet[IP_HEADER..], pseudo_header(&packet)), 0);
            assert_eq!(packet[IP_HEADER + 13], RST);
        }
    }

    #[test]
    fn beginnings_and_strange_packets_are_left_alone() {
        assert_eq!(Segment { flags: 0b10, ..data() }.resets(), None);
        assert_eq!((segment(&[]), segment(&[0x60; 40]), target(&[0x60; 40])), (None, None, None));
        assert_eq!(segment(&[0x4f; 30]), None);
    }
}

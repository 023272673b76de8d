//! The framing of packets, and the OK, EOF and ERR packets.

use bytes::{BufMut, BytesMut};
use mysql_common::constants::StatusFlags;
use mysql_common::io::BufMutExt;
use mysql_common::proto::codec::{ChunkDecoder, ChunkInfo, packet_to_chunks};
use rowlock_model::{DbError, ErrorClass};

use crate::error;

/// The largest value of `max_allowed_packet`.
const MAX_PACKET_BYTES: usize = 1 << 30;

/// The length to which clients expect an error message to be limited (`MYSQL_ERRMSG_SIZE`).
const MAX_MESSAGE_BYTES: usize = 511;

/// A complete packet, which may have arrived in several chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The sequence number of its last chunk.
    pub sequence: u8,
    /// The payload.
    pub body: Vec<u8>,
}

/// Divides a stream of bytes into packets.
#[derive(Debug, Default)]
pub struct Inbox {
    bytes: BytesMut,
    decoder: ChunkDecoder,
    partial: Vec<u8>,
}

impl Inbox {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Removes the next packet, if all of it has arrived.
    ///
    /// # Errors
    /// Returns error 1153 if the packet exceeds 1 GiB.
    pub fn pop(&mut self) -> Result<Option<Packet>, DbError> {
        loop {
            match self
                .decoder
                .decode(&mut self.bytes, &mut self.partial, MAX_PACKET_BYTES)
            {
                Ok(None) => return Ok(None),
                Ok(Some(ChunkInfo::Middle(_))) => {}
                Ok(Some(ChunkInfo::Last(sequence))) => {
                    let body = std::mem::take(&mut self.partial);
                    return Ok(Some(Packet { sequence, body }));
                }
                Err(_) => {
                    let message = "Got a packet bigger than 'max_allowed_packet' bytes";
                    return Err(error(1153, "08S01", message));
                }
            }
        }
    }
}

/// The contents of an OK packet.
#[derive(Clone, Copy, Debug)]
pub struct OkPacket<'a> {
    /// The number of changed or matched rows.
    pub affected: u64,
    /// The insert ID, or 0.
    pub insert_id: u64,
    /// The session's status.
    pub status: StatusFlags,
    /// The number of warnings.
    pub warnings: u16,
    /// A message such as `Rows matched: 1  Changed: 1  Warnings: 0`.
    pub info: &'a str,
}

impl OkPacket<'_> {
    /// Returns a packet that reports only a status.
    pub fn new(status: StatusFlags) -> OkPacket<'static> {
        OkPacket {
            affected: 0,
            insert_id: 0,
            status,
            warnings: 0,
            info: "",
        }
    }
}

/// Collects the packets to send, and numbers them.
#[derive(Debug, Default)]
pub struct Outbox {
    bytes: BytesMut,
    sequence: u8,
}

impl Outbox {
    /// Makes the following packets the reply to `packet`.
    pub fn reply_to(&mut self, packet: &Packet) {
        self.sequence = packet.sequence.wrapping_add(1);
    }

    /// Returns and clears the bytes to send.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes).into()
    }

    /// Adds a packet with this payload.
    pub fn packet(&mut self, mut body: &[u8]) {
        self.sequence = packet_to_chunks(self.sequence, &mut body, &mut self.bytes);
    }

    /// Adds an OK packet.
    pub fn ok(&mut self, ok: OkPacket<'_>) {
        let mut body = vec![0];
        body.put_lenenc_int(ok.affected);
        body.put_lenenc_int(ok.insert_id);
        body.put_u16_le(ok.status.bits());
        body.put_u16_le(ok.warnings);
        // The servers send the length even without session tracking, contrary to the documentation.
        if !ok.info.is_empty() {
            body.put_lenenc_str(ok.info.as_bytes());
        }
        self.packet(&body);
    }

    /// Adds an EOF packet.
    pub fn eof(&mut self, status: StatusFlags, warnings: u16) {
        let mut body = vec![0xfe];
        body.put_u16_le(warnings);
        body.put_u16_le(status.bits());
        self.packet(&body);
    }

    /// Adds an ERR packet. An unsupported feature becomes error 1235 (`ER_NOT_SUPPORTED_YET`), and
    /// any other error without a MySQL number becomes 1105 (`ER_UNKNOWN_ERROR`).
    pub fn error(&mut self, error: &DbError) {
        // A code of five digits is a SQLSTATE, unless it is accompanied by one.
        let is_number = error.code.len() < 5 || error.sqlstate() != &*error.code;
        let (number, sqlstate) = match error.code.parse::<u16>() {
            Ok(number) if is_number => (number, error.sqlstate()),
            _ if error.class == ErrorClass::Unsupported => (1235, "42000"),
            _ => (1105, "HY000"),
        };
        let message = &error.message[..error.message.floor_char_boundary(MAX_MESSAGE_BYTES)];
        let mut body = vec![0xff];
        body.put_u16_le(number);
        body.extend(format!("#{sqlstate}{message}").as_bytes());
        self.packet(&body);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_of_the_maximum_chunk_size_is_continued() {
        let body = vec![7; 0xff_ffff];
        let mut outbox = Outbox::default();
        outbox.packet(&body);
        let bytes = outbox.take();
        let (first, last) = bytes.split_at(bytes.len() - 1);
        let mut inbox = Inbox::default();
        inbox.push(first);
        assert_eq!(inbox.pop(), Ok(None));
        inbox.push(last);
        assert!(inbox.pop() == Ok(Some(Packet { sequence: 1, body })));
        assert_eq!(inbox.pop(), Ok(None));
    }
}

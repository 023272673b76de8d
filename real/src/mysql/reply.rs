//! Recognizes the end of the server's reply to a command.

use std::ops::Range;

use mysql_common::constants::StatusFlags;
use mysql_common::io::ParseBuf;
use mysql_common::packets::StmtPacket;
use rowlock_codec::command::command_tag;
use rowlock_model::{BatchResult, Dialect, QueryResult, Row, TransactionStatus, sql_text};
use rowlock_mysql_packets::Packet;

use crate::mysql::decode::Format;
use crate::mysql::packet;

/// The sequence of packets with which a MySQL server is expected to reply to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// OK packets and result sets.
    Results(Format),
    /// `COM_STMT_PREPARE_OK`, followed by the definitions of the statement's parameters and
    /// columns.
    Prepared,
    /// One packet.
    Single,
}

/// The part of a reply that has arrived.
#[derive(Debug)]
pub(crate) struct Reply {
    form: Form,
    pub(super) packets: Vec<Packet>,
    /// The number of packets still to come that are column or parameter definitions, including the
    /// EOF packet after each group of definitions.
    definitions: usize,
    is_in_rows: bool,
    /// The positions in `packets` of the column definitions of the last result set.
    columns: Range<usize>,
}

impl Reply {
    pub(crate) fn new(form: Form) -> Reply {
        Reply {
            form,
            packets: Vec::new(),
            definitions: 0,
            is_in_rows: false,
            columns: 0..0,
        }
    }

    /// Adds the next packet, and returns whether it is the last.
    pub(crate) fn push(&mut self, packet: Packet) -> bool {
        let body = &packet.body[..];
        let is_final =
            |status: StatusFlags| !status.contains(StatusFlags::SERVER_MORE_RESULTS_EXISTS);
        let is_last = match (body.first(), self.form) {
            (None | Some(0xff), _) | (_, Form::Single) => true,
            _ if self.definitions > 0 => {
                self.definitions -= 1;
                self.definitions == 0 && self.form == Form::Prepared
            }
            (_, Form::Prepared) => {
                let with_eof = |count: u16| usize::from(count) + usize::from(count > 0);
                let statement = ParseBuf(body).parse::<StmtPacket>(());
                self.definitions =
                    statement.map_or(0, |s| with_eof(s.num_columns()) + with_eof(s.num_params()));
                self.definitions == 0
            }
            _ if let Some(status) = packet::eof(body) => {
                self.is_in_rows = false;
                is_final(status)
            }
            _ if self.is_in_rows => false,
            (Some(0), _) => is_final(packet::ok(body).1),
            _ => {
                self.definitions = packet::column_count(body).saturating_add(1);
                self.is_in_rows = true;
                let first = self.packets.len() + 1;
                self.columns = first..first.saturating_add(self.definitions - 1);
                false
            }
        };
        self.packets.push(packet);
        is_last
    }

    /// Decodes the next packet, if it is a row.
    pub(crate) fn row(&self, body: &[u8]) -> Option<Row> {
        let Form::Results(format) = self.form else {
            return None;
        };
        let is_end = body.starts_with(&[0xff]) || packet::eof(body).is_some();
        if !self.is_in_rows || self.definitions > 0 || is_end {
            return None;
        }
        let columns = packet::columns(self.packets.get(self.columns.clone())?)?;
        packet::row(body, &columns, format)
    }

    /// Returns the ID and the number of parameters of the statement that was prepared, if one was.
    pub(crate) fn prepared(&self) -> Option<(u32, usize)> {
        let first = self
            .packets
            .first()
            .filter(|_| self.form == Form::Prepared)?;
        let statement: StmtPacket = ParseBuf(&first.body).parse(()).ok()?;
        Some((statement.statement_id(), statement.num_params().into()))
    }

    /// Returns whether an `UPDATE` matched a row. The count of affected rows may omit the rows that
    /// it left unchanged, so only the text of its OK packet tells.
    pub(crate) fn has_matched_row(&self) -> bool {
        const LABEL: &[u8] = b"Rows matched: ";
        let bodies = self.packets.iter().map(|packet| &packet.body);
        let is_ok = |body: &&Vec<u8>| body.first() == Some(&0);
        let mut texts = bodies
            .filter(is_ok)
            .flat_map(|b| b.windows(LABEL.len() + 1));
        texts.any(|text| text.starts_with(LABEL) && !text.ends_with(b"0"))
    }

    /// Decodes the complete reply to `sql`. `before` is the session's transaction status before
    /// `sql` was sent.
    pub(crate) fn decode(&self, sql: &str, before: TransactionStatus) -> BatchResult {
        if let Form::Results(format) = self.form {
            let statements = sql_text::statements(sql, Dialect::MySql).into_iter();
            let tags: Vec<_> = statements
                .map(|range| command_tag(&sql[range], Dialect::MySql))
                .collect();
            return packet::batch(&self.packets, format, &tags, before);
        }
        let last = self.packets.last().map(|packet| &packet.body);
        let error = last.filter(|body| body.starts_with(&[0xff]));
        BatchResult {
            replies: error
                .is_none()
                .then(QueryResult::default)
                .into_iter()
                .collect(),
            error: error.map(|body| packet::error(body)),
            status: before,
        }
    }
}

//! Encodes the messages that the server sends (PostgreSQL manual, "Message Formats").

use bytes::BytesMut;
use pgwire::messages::Message;
use pgwire::messages::data::{
    DataRow, FieldDescription, NoData, ParameterDescription, RowDescription,
};
use pgwire::messages::response::{
    self, CommandComplete, ErrorResponse, NoticeResponse, NotificationResponse, ReadyForQuery,
};
use pgwire::messages::startup::ParameterStatus;
use rowlock_engine::protocol::{ColumnDescription, Description, Notification};
use rowlock_model::{DbError, ErrorClass, Notice, Row, TransactionStatus};

use super::codec::{self, Format, Formats};

/// The output that has not been sent to the client.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    pub(super) bytes: BytesMut,
    /// Whether a message was dropped because it exceeded the size limit of its type.
    pub(super) has_overflowed: bool,
}

impl Outbox {
    pub(super) fn send(&mut self, message: impl Message) {
        let start = self.bytes.len();
        if self.has_overflowed || message.encode(&mut self.bytes).is_err() {
            self.bytes.truncate(start);
            self.has_overflowed = true;
        }
    }

    pub(super) fn ready(&mut self, status: TransactionStatus) {
        self.send(ReadyForQuery::new(match status {
            TransactionStatus::Idle => response::TransactionStatus::Idle,
            TransactionStatus::InTransaction => response::TransactionStatus::Transaction,
            TransactionStatus::Failed => response::TransactionStatus::Error,
        }));
    }

    pub(super) fn setting(&mut self, name: &str, value: &str) {
        self.send(ParameterStatus::new(name.to_owned(), value.to_owned()));
    }

    pub(super) fn notifications(&mut self, notifications: &[Notification]) {
        for each in notifications {
            let channel = each.channel.to_string();
            let payload = each.payload.to_string();
            self.send(NotificationResponse::new(each.pid, channel, payload));
        }
    }

    /// Sends an error whose position refers to `sql`.
    pub(super) fn error(&mut self, severity: &str, error: &DbError, sql: &str) {
        let mut fields = match error.class {
            ErrorClass::Unsupported => {
                let is_canceled = &*error.code == rowlock_engine::interrupt::CODE;
                let code = if is_canceled { "57014" } else { "0A000" };
                report_fields(severity, code, &format!("rowlock: {}", error.message))
            }
            _ => report_fields(severity, error.sqlstate(), &error.full_message()),
        };
        fields.extend(error.detail.iter().map(|text| field(b'D', text)));
        if let Some(before) = error.position.and_then(|at| sql.get(..at)) {
            fields.push((b'P', (before.chars().count() + 1).to_string()));
        }
        fields.extend(error.constraint.iter().map(|name| field(b'n', name)));
        // Rails and the JDBC driver recognize this error by the function that raises it.
        if &*error.message == rowlock_engine::protocol::RESULT_TYPE_CHANGED {
            fields.push(field(b'R', "RevalidateCachedQuery"));
        }
        self.send(ErrorResponse::new(fields));
    }

    pub(super) fn notices(&mut self, notices: &[Notice]) {
        for notice in notices {
            let code = match &*notice.severity {
                "WARNING" => "01000",
                _ => "00000",
            };
            let fields = report_fields(&notice.severity, code, &notice.message);
            self.send(NoticeResponse::new(fields));
        }
    }

    /// Answers a `Describe` message for a statement.
    pub(super) fn statement_description(&mut self, description: &Description) {
        let types = description.parameters.iter().map(|ty| ty.oid);
        self.send(ParameterDescription::new(types.collect()));
        self.row_description(description.columns.as_deref(), &Formats::default());
    }

    /// Sends `RowDescription`, or `NoData` if there is no result set.
    pub(super) fn row_description(
        &mut self,
        columns: Option<&[ColumnDescription]>,
        formats: &Formats,
    ) {
        let Some(columns) = columns else {
            return self.send(NoData::new());
        };
        let fields = columns.iter().enumerate().map(|(index, column)| {
            let (table, attribute) = column.origin.unwrap_or_default();
            FieldDescription::new(
                column.name.to_string(),
                table.cast_signed(),
                attribute,
                column.type_info.oid,
                codec::size(&column.type_info),
                column.type_modifier,
                i16::from(formats.get(index) == Format::Binary),
            )
        });
        self.send(RowDescription::new(fields.collect()));
    }

    pub(super) fn rows(
        &mut self,
        rows: &[Row],
        columns: &[ColumnDescription],
        formats: &Formats,
    ) -> Result<(), DbError> {
        for row in rows {
            let data = codec::encode_row(row, columns, formats)?;
            self.send(DataRow::new(data, columns.len() as i16));
        }
        Ok(())
    }

    /// Sends `CommandComplete`. Only some tags include the row count.
    pub(super) fn complete(&mut self, tag: &str, count: u64) {
        self.send(CommandComplete::new(match tag {
            "INSERT" => format!("INSERT 0 {count}"),
            "SELECT" | "UPDATE" | "DELETE" | "MERGE" | "FETCH" | "MOVE" | "COPY" => {
                format!("{tag} {count}")
            }
            _ => tag.to_owned(),
        }));
    }
}

fn report_fields(severity: &str, code: &str, message: &str) -> Vec<(u8, String)> {
    vec![
        field(b'S', severity),
        field(b'V', severity),
        field(b'C', code),
        field(b'M', message),
    ]
}

/// Creates a field of an error or notice. A zero byte would end the field early.
fn field(code: u8, text: &str) -> (u8, String) {
    (code, text.replace('\0', ""))
}

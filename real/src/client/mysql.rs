//! Logs in to a MySQL or MariaDB server, and builds the commands to send to it.

use mysql_common::auth::plugins::{AuthProc, ChallengeResponsePlugin, Context};
use mysql_common::constants::{CapabilityFlags, ColumnType, MariadbCapabilities};
use mysql_common::io::{BufMutExt, ParseBuf};
use mysql_common::packets::{AuthPlugin, AuthSwitchRequest, HandshakePacket};
use mysql_common::value::Value as WireValue;
use rowlock_model::value::civil;
use rowlock_model::{
    BatchResult, DbError, Dialect, ErrorClass, QueryResult, TransactionStatus, Value, sql_text,
};
use rowlock_mysql_packets::{Inbox, Login, Outbox, Packet};

use super::{DbSession, Decoder, Endpoint, RESPONSE_TIMEOUT, check_login_field};
use crate::error::from_io;
use crate::mysql::MySqlTarget;
use crate::mysql::decode::Format;
use crate::mysql::packet;
use crate::mysql::reply::{Form, Reply};
use crate::sandbox::{self, Sandbox};

pub(crate) const COM_INIT_DB: u8 = 0x02;
pub(crate) const COM_QUERY: u8 = 0x03;
const COM_PING: u8 = 0x0e;
pub(crate) const COM_STMT_PREPARE: u8 = 0x16;
const COM_STMT_EXECUTE: u8 = 0x17;
pub(crate) const COM_STMT_CLOSE: u8 = 0x19;
pub(crate) const COM_RESET_CONNECTION: u8 = 0x1f;

/// The length of the random challenge of the password plugins.
const NONCE_BYTES: usize = 20;

/// Builds the packet of a command.
pub(crate) fn command(code: u8, argument: &(impl AsRef<[u8]> + ?Sized)) -> Vec<u8> {
    let mut outbox = Outbox::default();
    outbox.packet(&[&[code], argument.as_ref()].concat());
    outbox.take()
}

/// Builds a `HandshakeResponse41` with the options of `login`, for a server that asks for no password.
pub(crate) fn simulated_login(login: &Login) -> Vec<u8> {
    use mysql_common::constants::CapabilityFlags as Flags;
    let omitted = Flags::CLIENT_PLUGIN_AUTH | Flags::CLIENT_CONNECT_ATTRS;
    let capabilities = login.capabilities.difference(omitted) | Flags::CLIENT_CONNECT_WITH_DB;
    // The maximum packet size, the collation, a filler, the user and an empty password follow.
    let fields: [&[u8]; 7] = [
        &capabilities.bits().to_le_bytes(),
        &[0, 0, 0, 1, login.collation],
        &[0; 23],
        b"root\0",
        &[0],
        login.database.as_bytes(),
        &[0],
    ];
    let body = fields.concat();
    [&(body.len() as u32 | 1 << 24).to_le_bytes()[..], &body].concat()
}

/// Builds the packet that executes a prepared statement. Decimals and temporal values are sent as
/// text, as the production library sends them.
pub(crate) fn execute(id: u32, args: &[Value]) -> Result<Vec<u8>, DbError> {
    // The flags ask for no cursor, and the iteration count is always 1.
    let mut body = [&id.to_le_bytes()[..], &[0, 1, 0, 0, 0]].concat();
    let mut nulls = vec![0_u8; args.len().div_ceil(8)];
    let mut types = Vec::new();
    let mut values = Vec::<u8>::new();
    for (at, value) in args.iter().enumerate() {
        let kind = match value {
            Value::Null | Value::Bool(_) | Value::Int(_) => ColumnType::MYSQL_TYPE_LONGLONG,
            Value::Float(_) => ColumnType::MYSQL_TYPE_DOUBLE,
            Value::Bytes(_) => ColumnType::MYSQL_TYPE_BLOB,
            _ => ColumnType::MYSQL_TYPE_VAR_STRING,
        };
        types.extend([kind as u8, 0]);
        match value {
            Value::Null => nulls[at / 8] |= 1 << (at % 8),
            Value::Bool(flag) => values.extend(i64::from(*flag).to_le_bytes()),
            Value::Int(number) => values.extend(number.to_le_bytes()),
            Value::Float(number) => values.extend(number.to_le_bytes()),
            Value::Bytes(bytes) => values.put_lenenc_str(bytes),
            Value::TimestampTz(micros) => {
                values.put_lenenc_str(Value::Timestamp(*micros).to_string().as_bytes());
            }
            Value::Interval { .. } | Value::Array(_) => return Err(unsupported_argument()),
            _ => values.put_lenenc_str(value.to_string().as_bytes()),
        }
    }
    if !args.is_empty() {
        // The 1 says that the types follow.
        body.extend([nulls, vec![1], types, values].concat());
    }
    Ok(command(COM_STMT_EXECUTE, &body))
}

fn unsupported_argument() -> DbError {
    let message = "MySQL does not support interval or array arguments";
    DbError::new(ErrorClass::Invalid, "1210", message)
}

/// Replaces the placeholders of a statement with its arguments.
pub(crate) fn interpolate(sql: &str, args: &[Value]) -> Result<String, DbError> {
    let mut text = String::new();
    let mut at = 0;
    let mut args = args.iter();
    while let Some(c) = sql[at..].chars().next() {
        let end = sql_text::skip_quoted_or_comment(sql, at, Dialect::MySql);
        let end = end.unwrap_or(at + c.len_utf8());
        match (c == '?').then(|| args.next()).flatten() {
            Some(value) => text += &literal(value)?,
            None => text += &sql[at..end],
        }
        at = end;
    }
    Ok(text)
}

fn literal(value: &Value) -> Result<String, DbError> {
    Ok(match value {
        Value::Null => "NULL".to_owned(),
        Value::Bool(_) | Value::Int(_) | Value::Decimal(_) => value.to_string(),
        Value::Float(number) => format!("{number:e}"),
        Value::Text(text) => WireValue::Bytes(text.as_bytes().to_vec()).as_sql(false),
        Value::Bytes(bytes) => format!("X'{}'", hex::encode(bytes)),
        Value::Date(_) => format!("DATE'{value}'"),
        Value::Time(_) => format!("TIME'{value}'"),
        Value::Timestamp(micros) | Value::TimestampTz(micros) => {
            format!("TIMESTAMP'{}'", civil::timestamp(*micros))
        }
        Value::Interval { .. } | Value::Array(_) => return Err(unsupported_argument()),
    })
}

/// The inputs of an authentication plugin.
struct Credentials {
    password: Vec<u8>,
    nonce: Vec<u8>,
    is_local: bool,
}

impl Context for &Credentials {
    fn pass(&self) -> &[u8] {
        &self.password
    }

    fn is_ipc_transport(&self) -> bool {
        self.is_local
    }

    fn is_tls_transport(&self) -> bool {
        false
    }

    fn scramble(&self) -> &[u8] {
        &self.nonce
    }

    fn server_key_pem(&self) -> Option<&[u8]> {
        None
    }
}

fn login_failed(reason: impl std::fmt::Display) -> DbError {
    rowlock_mysql_packets::error(1045, "28000", format!("cannot authenticate: {reason}"))
}

/// Starts an authentication exchange, and returns it with its first message.
fn start_exchange(
    plugin: &AuthPlugin<'_>,
    nonce: &[u8],
    credentials: &mut Credentials,
) -> Result<(AuthProc, Vec<u8>), DbError> {
    if !matches!(
        plugin,
        AuthPlugin::MysqlNativePassword | AuthPlugin::CachingSha2Password
    ) {
        return Err(login_failed(
            "Rowlock does not support the account's authentication plugin; use an account with \
             caching_sha2_password or mysql_native_password",
        ));
    }
    credentials.nonce = nonce[..nonce.len().min(NONCE_BYTES)].to_vec();
    let mut exchange = AuthProc::init(plugin).map_err(login_failed)?;
    let response = exchange.run(&*credentials, &credentials.nonce);
    let message = response
        .map_err(login_failed)?
        .data()
        .unwrap_or_default()
        .to_vec();
    Ok((exchange, message))
}

impl DbSession {
    /// Connects with the options of a client's handshake, and waits until the server is ready. The
    /// user and the database are those of `target`.
    pub(crate) fn open_mysql(target: &MySqlTarget, login: &Login) -> Result<DbSession, DbError> {
        check_login_field(target.user())?;
        check_login_field(target.database().unwrap_or_default())?;
        let decoder = Decoder::MySql(Inbox::default());
        let mut backend = DbSession::new(target.endpoint(), decoder, target.sandbox)?;
        let greeting = backend.next_packet()?;
        if greeting.body.starts_with(&[0xff]) {
            return Err(packet::error(&greeting.body));
        }
        let handshake: HandshakePacket<'_> = ParseBuf(&greeting.body).parse(()).map_err(from_io)?;
        backend.pid = handshake.connection_id() as i32;
        // MariaDB prefixes its version for compatibility with old replication clients.
        let version = handshake.server_version_str();
        backend.version = version.trim_start_matches("5.5.5-").to_owned();
        let mut credentials = Credentials {
            password: target.password().unwrap_or_default().to_vec(),
            nonce: Vec::new(),
            is_local: matches!(target.endpoint(), Endpoint::Socket(_)),
        };
        let plugin = handshake
            .auth_plugin()
            .unwrap_or(AuthPlugin::MysqlNativePassword);
        let (mut exchange, proof) = start_exchange(&plugin, &handshake.nonce(), &mut credentials)?;
        backend.answer(
            &greeting,
            &handshake_response(target, login, &plugin, &proof),
        );
        loop {
            let received = backend.next_packet()?;
            match received.body.split_first() {
                Some((0x00, _)) => {
                    backend.timeout = RESPONSE_TIMEOUT;
                    return Ok(backend);
                }
                Some((0x01, challenge)) => {
                    let response = exchange
                        .run(&credentials, challenge)
                        .map_err(login_failed)?;
                    if let Some(message) = response.data() {
                        backend.answer(&received, message);
                    }
                }
                Some((0xfe, _)) => {
                    let switch: AuthSwitchRequest<'_> =
                        ParseBuf(&received.body).parse(()).map_err(from_io)?;
                    let plugin = switch.auth_plugin();
                    let nonce = switch.plugin_data();
                    let message;
                    (exchange, message) = start_exchange(&plugin, nonce, &mut credentials)?;
                    backend.answer(&received, &message);
                }
                _ => return Err(packet::error(&received.body)),
            }
        }
    }

    /// Sends `body` as the answer to the handshake packet `received`. It must be shorter than 16
    /// MiB, because it is not split into several packets.
    fn answer(&mut self, received: &Packet, body: &[u8]) {
        let mut header = (body.len() as u32).to_le_bytes();
        header[3] = received.sequence.wrapping_add(1);
        self.send(&[&header, body].concat());
    }

    /// Returns the next packet, if it has arrived.
    pub(crate) fn receive_packet(&mut self) -> Option<Packet> {
        let received = self.receive_with(|decoder| match decoder {
            Decoder::MySql(inbox) => inbox.pop().ok().flatten(),
            Decoder::Postgres(_) => None,
        })?;
        if self.sandbox == Sandbox::On && received.body.starts_with(&[0xff]) {
            sandbox::mysql::observe(&packet::error(&received.body));
        }
        Some(received)
    }

    fn next_packet(&mut self) -> Result<Packet, DbError> {
        self.wait_for(DbSession::receive_packet)
    }

    fn run_command(&mut self, code: u8, sql: &str) -> Result<BatchResult, DbError> {
        self.send(&command(code, sql));
        let mut reply = Reply::new(Form::Results(Format::Text));
        while !reply.push(self.next_packet()?) {}
        let mut batch = reply.decode(sql, TransactionStatus::Idle);
        batch.error.take().map_or(Ok(batch), Err)
    }

    /// Runs `sql` on MySQL or MariaDB, with its placeholders replaced by `args` as literals, and
    /// waits for the last result.
    pub(crate) fn query_mysql(
        &mut self,
        sql: &str,
        args: &[Value],
    ) -> Result<QueryResult, DbError> {
        let mut batch = self.run_command(COM_QUERY, &interpolate(sql, args)?)?;
        Ok(batch.replies.pop().unwrap_or_default())
    }

    /// Prepares a statement, and returns its ID unless the server has rejected it.
    pub(crate) fn prepare_mysql(&mut self, sql: &str) -> Result<Option<u32>, DbError> {
        self.send(&command(COM_STMT_PREPARE, sql));
        let mut reply = Reply::new(Form::Prepared);
        while !reply.push(self.next_packet()?) {}
        Ok(reply.prepared().map(|(id, _)| id))
    }

    /// Asks the server for the transaction status, which the reply to a failed statement lacks.
    pub(crate) fn ping(&mut self) -> Result<TransactionStatus, DbError> {
        Ok(self.run_command(COM_PING, "")?.status)
    }
}

/// Builds a `HandshakeResponse41`.
fn handshake_response(
    target: &MySqlTarget,
    login: &Login,
    plugin: &AuthPlugin<'_>,
    proof: &[u8],
) -> Vec<u8> {
    let mut capabilities = login.capabilities
        | CapabilityFlags::CLIENT_CONNECT_WITH_DB
        | CapabilityFlags::CLIENT_SECURE_CONNECTION
        | CapabilityFlags::CLIENT_PLUGIN_AUTH;
    let mut extensions = MariadbCapabilities::empty();
    if login.has_extended_metadata {
        // MariaDB reads its own capabilities only if this flag is absent.
        capabilities.remove(CapabilityFlags::CLIENT_LONG_PASSWORD);
        extensions = MariadbCapabilities::MARIADB_CLIENT_EXTENDED_METADATA;
    }
    let mut body = capabilities.bits().to_le_bytes().to_vec();
    // The maximum packet size.
    body.extend((1_u32 << 30).to_le_bytes());
    body.push(login.collation);
    body.extend([0; 19]);
    body.extend(extensions.bits().to_le_bytes());
    body.extend([target.user().as_bytes(), &[0]].concat());
    body.put_lenenc_str(proof);
    for name in [
        target.database().unwrap_or_default().as_bytes(),
        plugin.as_bytes(),
    ] {
        body.extend([name, &[0]].concat());
    }
    body
}

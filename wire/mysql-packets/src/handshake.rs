//! The connection phase. Every user and every password is accepted.

use mysql_common::constants::{CapabilityFlags, MariadbCapabilities, StatusFlags};
use mysql_common::io::ParseBuf;
use mysql_common::packets::{AuthPlugin, HandshakePacket, HandshakeResponse};
use mysql_common::proto::MySerialize;
use rowlock_model::{DbError, Dialect};

use crate::{OkPacket, Outbox, error};

/// The capabilities that are offered to clients. Without `CLIENT_DEPRECATE_EOF` and query
/// attributes, every packet has only one layout.
pub const CAPABILITIES: CapabilityFlags = CapabilityFlags::CLIENT_LONG_PASSWORD
    .union(CapabilityFlags::CLIENT_FOUND_ROWS)
    .union(CapabilityFlags::CLIENT_LONG_FLAG)
    .union(CapabilityFlags::CLIENT_CONNECT_WITH_DB)
    .union(CapabilityFlags::CLIENT_PROTOCOL_41)
    .union(CapabilityFlags::CLIENT_TRANSACTIONS)
    .union(CapabilityFlags::CLIENT_SECURE_CONNECTION)
    .union(CapabilityFlags::CLIENT_MULTI_STATEMENTS)
    .union(CapabilityFlags::CLIENT_MULTI_RESULTS)
    .union(CapabilityFlags::CLIENT_PS_MULTI_RESULTS)
    .union(CapabilityFlags::CLIENT_SESSION_TRACK)
    .union(CapabilityFlags::CLIENT_PLUGIN_AUTH)
    .union(CapabilityFlags::CLIENT_PLUGIN_AUTH_LENENC_CLIENT_DATA);

const EXTENDED_METADATA: MariadbCapabilities =
    MariadbCapabilities::MARIADB_CLIENT_EXTENDED_METADATA;

/// The IDs of the collations that the handshake announces: `utf8mb4_general_ci` for MariaDB, and
/// `utf8mb4_0900_ai_ci` for MySQL.
const MARIADB_COLLATION: u8 = 45;
const MYSQL_COLLATION: u8 = 255;

/// The connection parameters in a client's handshake response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The capabilities that both sides have.
    pub capabilities: CapabilityFlags,
    /// The ID of the connection's collation.
    pub collation: u8,
    /// The name of the database, which may be empty.
    pub database: String,
    /// Whether column definitions have the field in which MariaDB marks JSON.
    pub has_extended_metadata: bool,
    /// Whether the client has sent a password with `caching_sha2_password`.
    awaits_fast_authentication: bool,
}

impl Login {
    /// Returns the options of a connection that Rowlock opens itself.
    pub fn internal(dialect: Dialect, counts_found_rows: bool) -> Login {
        let collation = match dialect {
            Dialect::MariaDb => MARIADB_COLLATION,
            _ => MYSQL_COLLATION,
        };
        let mut capabilities = CAPABILITIES;
        capabilities.set(CapabilityFlags::CLIENT_FOUND_ROWS, counts_found_rows);
        Login {
            capabilities,
            collation,
            database: String::new(),
            has_extended_metadata: false,
            awaits_fast_authentication: false,
        }
    }

    /// Parses a `HandshakeResponse41`.
    ///
    /// # Errors
    /// Returns error 1043 if it is malformed, as a request for TLS is.
    pub fn parse(body: &[u8]) -> Result<Login, DbError> {
        let bad_handshake = || error(1043, "08S01", "Bad handshake");
        let (requested, rest) = body.split_first_chunk().ok_or_else(bad_handshake)?;
        // Some clients set the flags of fields that they omit because the server does not offer them.
        let capabilities =
            CapabilityFlags::from_bits_truncate(u32::from_le_bytes(*requested)) & CAPABILITIES;
        let body = [&capabilities.bits().to_le_bytes(), rest].concat();
        let response = ParseBuf(&body).parse::<HandshakeResponse<'_>>(()).ok();
        let response = response
            .filter(|_| capabilities.contains(CapabilityFlags::CLIENT_PROTOCOL_41))
            .ok_or_else(bad_handshake)?;
        let uses_sha2 = response.auth_plugin() == Some(&AuthPlugin::CachingSha2Password);
        Ok(Login {
            capabilities,
            collation: response.collation(),
            database: String::from_utf8_lossy(response.db_name().unwrap_or_default()).into(),
            has_extended_metadata: response
                .mariadb_ext_capabilities()
                .contains(EXTENDED_METADATA),
            awaits_fast_authentication: uses_sha2 && response.scramble_buf().len() > 1,
        })
    }
}

impl Outbox {
    /// Adds the initial handshake of a server whose `VERSION()` is `version`.
    pub fn greet(&mut self, version: &str, connection_id: u32) {
        let (prefix, collation, plugin) = if !version.contains("MariaDB") {
            ("", MYSQL_COLLATION, "caching_sha2_password")
        } else if version.starts_with("10.") {
            ("5.5.5-", MARIADB_COLLATION, "mysql_native_password")
        } else {
            ("", MARIADB_COLLATION, "mysql_native_password")
        };
        let mut capabilities = CAPABILITIES;
        // MariaDB's drivers recognize their server by the absence of this flag.
        let is_mysql = collation == MYSQL_COLLATION;
        capabilities.set(CapabilityFlags::CLIENT_LONG_PASSWORD, is_mysql);
        let mut body = Vec::new();
        HandshakePacket::new(
            10,
            format!("{prefix}{version}").into_bytes(),
            connection_id,
            *b"01234567",
            Some(&b"89abcdefghij\0"[..]),
            capabilities,
            collation,
            StatusFlags::SERVER_STATUS_AUTOCOMMIT,
            Some(plugin.as_bytes()),
        )
        .with_mariadb_ext_capabilities(if is_mysql {
            MariadbCapabilities::empty()
        } else {
            EXTENDED_METADATA
        })
        .serialize(&mut body);
        self.packet(&body);
    }

    /// Adds the packets that tell a client that it is authenticated.
    pub fn admit(&mut self, login: &Login) {
        if login.awaits_fast_authentication {
            self.packet(&[1, 3]);
        }
        self.ok(OkPacket::new(StatusFlags::SERVER_STATUS_AUTOCOMMIT));
    }
}

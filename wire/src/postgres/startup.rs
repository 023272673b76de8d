//! The start of a connection (PostgreSQL manual, "Message Flow", section "Start-up").

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use pgwire::messages::startup::{
    Authentication, BackendKeyData, NegotiateProtocolVersion, SecretKey, Startup,
};
use pgwire::messages::{DecodeContext, Message};
use rowlock_model::{DbError, ErrorClass};

use super::frontend::MAX_CONTROL_BYTES;
use super::lexer::{self, Lexer};
use super::{Connection, Demand, Phase, pooler, protocol_violation};

const CANCEL_REQUEST: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSS_REQUEST: u32 = 80_877_104;

/// The settings that the client chose when it connected.
///
/// They are passed to the simulated server as `SET` statements. But on a real server, startup
/// settings survive a `RESET`, so they are set again after one.
#[derive(Debug, Default)]
pub(super) struct StartupSettings {
    pub(super) application_name: Option<String>,
    pub(super) database: Option<String>,
    /// The values that differ from the server's defaults, by lowercase name.
    values: BTreeMap<String, String>,
    /// The names of the settings that must be set before the next request.
    unapplied: BTreeSet<String>,
}

impl StartupSettings {
    pub(super) fn restore_all(&mut self) {
        self.unapplied = self.values.keys().cloned().collect();
    }

    /// Makes a later `RESET` restore the server's defaults. That happens behind a pooler, which applies
    /// the startup parameters with `SET`.
    pub(super) fn forget_values(&mut self) {
        self.values.clear();
    }

    /// Marks the startup settings that the `RESET` statements in `sql` have reset, so that they are
    /// set again before the next request.
    pub(super) fn restore_after_reset(&mut self, sql: &str) {
        let tokens: Vec<_> = Lexer::new(sql).collect();
        for pair in tokens.windows(2).filter(|pair| pair[0].is_word("reset")) {
            let target = pair[1].text().unwrap_or_default();
            let is_reset =
                |name: &&String| target == "all" || name.split('.').next() == Some(target);
            self.unapplied
                .extend(self.values.keys().filter(is_reset).cloned());
        }
    }

    /// Returns the `SET` statements for the startup settings that have yet to be applied, if there
    /// are any, and marks them as applied.
    pub(super) fn take_query(&mut self) -> Option<Arc<str>> {
        let names = std::mem::take(&mut self.unapplied);
        let statements: Vec<String> = names
            .iter()
            .map(|name| set_statement(name, &self.values[name]))
            .collect();
        (!statements.is_empty()).then(|| statements.join("; ").into())
    }
}

fn set_statement(name: &str, value: &str) -> String {
    let value = match name {
        // `SET search_path = 'a, b'` would name a single schema, so each needs its own literal.
        "search_path" if !value.trim().is_empty() => {
            let schemas = value.split(',').map(str::trim).map(|schema| {
                match schema
                    .strip_prefix('"')
                    .and_then(|rest| rest.strip_suffix('"'))
                {
                    Some(quoted) => lexer::quote_literal(&quoted.replace("\"\"", "\"")),
                    None => lexer::quote_literal(&schema.to_ascii_lowercase()),
                }
            });
            schemas.collect::<Vec<_>>().join(", ")
        }
        _ => lexer::quote_literal(value),
    };
    if name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '.')
    {
        format!("SET {name} = {value}")
    } else {
        format!("SET {} = {value}", lexer::quote_identifier(name))
    }
}

/// Returns whether a value is one of the spellings of the default that drivers send.
fn is_default(name: &str, value: &str) -> bool {
    let letters = value.chars().filter(char::is_ascii_alphanumeric);
    let letters = letters.collect::<String>().to_ascii_lowercase();
    match name {
        "client_encoding" => matches!(&*letters, "utf8" | "unicode" | "sqlascii"),
        "datestyle" => matches!(&*letters, "iso" | "isomdy"),
        "timezone" => matches!(&*letters, "utc" | "etcutc" | "gmt" | "etcgmt"),
        "extra_float_digits" => matches!(value, "1" | "2" | "3"),
        _ => false,
    }
}

/// Parses the `options` parameter, which holds command-line arguments such as `-c name=value`.
fn parse_options(options: &str) -> Result<Vec<(String, String)>, DbError> {
    let mut words = vec![String::new()];
    let mut characters = options.chars();
    while let Some(c) = characters.next() {
        let last = words.len() - 1;
        match c {
            '\\' => words[last].extend(characters.next()),
            _ if c.is_ascii_whitespace() => words.push(String::new()),
            _ => words[last].push(c),
        }
    }
    let mut words = words.iter().filter(|word| !word.is_empty());
    let mut settings = Vec::new();
    while let Some(word) = words.next() {
        let assignment = match word.as_str() {
            "-c" => words.next().map(String::as_str),
            _ => word.strip_prefix("--").or_else(|| word.strip_prefix("-c")),
        };
        let Some((name, value)) = assignment.and_then(|text| text.split_once('=')) else {
            let feature = format!("the startup option \"{word}\"");
            return Err(DbError::unsupported(feature, None));
        };
        settings.push((name.replace('-', "_"), value.to_owned()));
    }
    Ok(settings)
}

impl Connection {
    /// Processes one startup packet, and returns whether there was one.
    pub(super) fn advance_startup(&mut self) -> bool {
        let Some(mut header) = self.inbox.bytes.get(..4) else {
            return false;
        };
        let length = header.get_u32() as usize;
        if !(8..=MAX_CONTROL_BYTES).contains(&length) {
            self.terminate(&protocol_violation("invalid length of startup packet"));
            return true;
        }
        if self.inbox.bytes.len() < length {
            return false;
        }
        let packet = self.inbox.bytes.split_to(length);
        let mut body = &packet[4..];
        match body.get_u32() {
            SSL_REQUEST | GSS_REQUEST => self.outbox.bytes.put_u8(b'N'),
            CANCEL_REQUEST if body.len() == 8 => {
                let pid = body.get_i32();
                let secret = body.get_i32();
                self.phase = Phase::Closed;
                self.demands.push_back(Demand::Cancel { pid, secret });
            }
            CANCEL_REQUEST => self.close(),
            version => {
                if let Err(error) = self.start(version, packet) {
                    if error.class == ErrorClass::Unsupported {
                        let demand = Demand::Unsupported("".into(), error.clone());
                        self.demands.push_back(demand);
                    }
                    self.terminate(&error);
                }
            }
        }
        true
    }

    fn start(&mut self, version: u32, mut packet: BytesMut) -> Result<(), DbError> {
        if let Some(error) = self.rejection.take() {
            return Err(error);
        }
        let major = version >> 16;
        let minor = version & 0xffff;
        if major != 3 {
            let message = format!("unsupported frontend protocol {major}.{minor}");
            return Err(DbError::postgres("0A000", message));
        }
        let is_terminated = packet.ends_with(&[0, 0]);
        let mut parameters = match Startup::decode(&mut packet, &DecodeContext::default()) {
            Ok(Some(startup)) if is_terminated => startup.parameters,
            _ => return Err(protocol_violation("invalid startup packet layout")),
        };
        let is_extension = |name: &&String| name.starts_with("_pq_.");
        let extensions: Vec<String> = parameters.keys().filter(is_extension).cloned().collect();
        parameters.retain(|name, _| !extensions.contains(name));
        let newest = self.newest_minor_version();
        if minor > newest || !extensions.is_empty() {
            let agreed = ((3 << 16) | minor.min(newest)).cast_signed();
            self.outbox
                .send(NegotiateProtocolVersion::new(agreed, extensions));
        }
        self.accept_parameters(parameters)?;
        self.outbox.send(Authentication::Ok);
        for (name, value) in &self.greeting.settings {
            match (&**name, &self.startup.application_name) {
                ("application_name", Some(chosen)) => self.outbox.setting(name, chosen),
                _ => self.outbox.setting(name, value),
            }
        }
        let secret = SecretKey::I32(self.greeting.secret);
        self.outbox
            .send(BackendKeyData::new(self.greeting.pid, secret));
        self.outbox.ready(self.status);
        self.phase = Phase::Open;
        Ok(())
    }

    fn reported_setting(&self, name: &str) -> Option<&str> {
        let mut settings = self.greeting.settings.iter();
        let found = settings.find(|(setting, _)| setting.eq_ignore_ascii_case(name));
        found.map(|(_, value)| &**value)
    }

    /// Returns the newest minor version of the protocol that the server supports. PostgreSQL 18
    /// introduced 3.2, which differs from 3.0 only in allowing longer cancel keys.
    fn newest_minor_version(&self) -> u32 {
        let version = self.reported_setting("server_version").unwrap_or_default();
        let major = version.split(|c: char| !c.is_ascii_digit()).next();
        match major.and_then(|digits| digits.parse::<u32>().ok()) {
            Some(18..) if !self.greeting.is_pooled => 2,
            _ => 0,
        }
    }

    fn accept_parameters(
        &mut self,
        mut parameters: BTreeMap<String, String>,
    ) -> Result<(), DbError> {
        if parameters.remove("user").is_none() {
            let message = "no PostgreSQL user name specified in startup packet";
            return Err(DbError::postgres("28000", message));
        }
        self.startup.database = parameters.remove("database");
        if let Some(mode) = parameters.remove("replication")
            && !matches!(&*mode, "false" | "off" | "no" | "0")
        {
            return Err(DbError::unsupported("replication connections", None));
        }
        let options = parse_options(&parameters.remove("options").unwrap_or_default())?;
        if self.greeting.is_pooled {
            let in_options = options.iter().map(|(name, _)| name);
            pooler::check_startup_settings(in_options, "startup parameter in options")?;
            pooler::check_startup_settings(parameters.keys(), "startup parameter")?;
        }
        for (name, value) in options.into_iter().chain(parameters) {
            let name = name.to_ascii_lowercase();
            if name == "application_name" {
                self.startup.application_name = Some(value);
            } else if is_default(&name, &value) || self.reported_setting(&name) == Some(&value) {
                self.startup.values.remove(&name);
            } else {
                self.startup.values.insert(name, value);
            }
        }
        self.startup.restore_all();
        Ok(())
    }
}

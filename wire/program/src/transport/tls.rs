//! The negotiation of TLS, with a self-signed certificate that exists only in memory.

use std::error::Error;
use std::io::{Read, Write};
use std::sync::{Arc, LazyLock};

use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection};

use super::Transport;
use crate::WireProtocol;

const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
const GSS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30];

/// The first byte of a TLS handshake. No startup packet is long enough to begin with it.
const HANDSHAKE_RECORD: u8 = 0x16;

/// The header of MySQL's `SSLRequest`: a length of 32, which no login has, and the sequence number 1.
const MYSQL_REQUEST_HEADER: [u8; 4] = [32, 0, 0, 1];
const MYSQL_REQUEST_BYTES: usize = 36;

/// `CLIENT_SSL`, in the second byte of MySQL's capability flags.
const MYSQL_TLS_FLAG: u8 = 0x08;

/// The TLS configuration that all connections share. It is `None` if no key could be generated, in
/// which case TLS is declined.
static CONFIG: LazyLock<Option<Arc<ServerConfig>>> = LazyLock::new(|| configure().ok());

fn configure() -> Result<Arc<ServerConfig>, Box<dyn Error>> {
    let generated = rcgen::generate_simple_self_signed(["localhost".into(), "127.0.0.1".into()])?;
    let key = PrivatePkcs8KeyDer::from(generated.signing_key.serialize_der());
    #[expect(deprecated, reason = "loopback needs no post-quantum key exchange")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![generated.cert.der().clone()], key.into())?;
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    // Send no session tickets. PostgreSQL sends none either, and they would lie unread in the
    // socket of an idle client.
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn start_session() -> Option<Box<ServerConnection>> {
    let mut session = ServerConnection::new(Arc::clone(CONFIG.as_ref()?)).ok()?;
    session.set_buffer_limit(None);
    Some(Box::new(session))
}

#[derive(Debug)]
enum Phase {
    /// A server of MySQL has yet to send its greeting.
    Greeting,
    /// It is not known yet whether the client wants TLS. The value has the bytes received so far,
    /// which may be the beginning of an `SSLRequest`.
    Negotiating(Vec<u8>),
    Plain,
    Encrypted(Box<ServerConnection>),
}

/// A transport that uses TLS if the client asks for it.
#[derive(Debug)]
pub(super) struct OptionalTls {
    protocol: WireProtocol,
    phase: Phase,
    /// The output that is not encrypted.
    output: Vec<u8>,
}

impl OptionalTls {
    pub(super) fn new(protocol: WireProtocol) -> OptionalTls {
        OptionalTls {
            protocol,
            phase: match protocol {
                WireProtocol::Postgres => Phase::Negotiating(Vec::new()),
                WireProtocol::MySql => Phase::Greeting,
            },
            output: Vec::new(),
        }
    }

    /// Processes the first bytes from a MySQL client, like [`Transport::receive`], and starts TLS
    /// if they are an `SSLRequest`.
    ///
    /// That packet is not passed on. The server does not need it, because it derives the sequence
    /// number of its reply from the login packet that follows.
    fn negotiate_mysql(&mut self, bytes: Vec<u8>, plain: &mut Vec<u8>) -> bool {
        let may_be_request = bytes.iter().zip(&MYSQL_REQUEST_HEADER).all(|(a, b)| a == b);
        if may_be_request && bytes.len() < MYSQL_REQUEST_BYTES {
            self.phase = Phase::Negotiating(bytes);
            return false;
        }
        let session = may_be_request.then(start_session).flatten();
        let start = session.as_ref().map_or(0, |_| MYSQL_REQUEST_BYTES);
        self.phase = session.map_or(Phase::Plain, Phase::Encrypted);
        self.receive(&bytes[start..], plain)
    }

    /// Processes the first bytes from a client of PostgreSQL, like [`Transport::receive`].
    fn negotiate_postgres(&mut self, bytes: Vec<u8>, plain: &mut Vec<u8>) -> bool {
        if bytes.len() < SSL_REQUEST.len() && SSL_REQUEST.starts_with(&bytes) {
            self.phase = Phase::Negotiating(bytes);
            return false;
        }
        // Pass a request for GSS encryption on to the server, which declines it. The client may
        // then ask for TLS.
        if bytes == GSS_REQUEST {
            plain.extend(bytes);
            return false;
        }
        let is_direct = bytes.first() == Some(&HANDSHAKE_RECORD);
        let is_wanted = is_direct || bytes == SSL_REQUEST;
        let session = is_wanted.then(start_session).flatten();
        let is_accepted = session.is_some();
        self.phase = session.map_or(Phase::Plain, Phase::Encrypted);
        if is_accepted && !is_direct {
            self.output.push(b'S');
            return false;
        }
        self.receive(&bytes, plain)
    }
}

/// Adds `CLIENT_SSL` to a packet if it is MySQL's greeting, and not an error.
fn offer_tls(packet: &mut [u8]) -> Option<()> {
    // The header is followed by the protocol's version, and the server's as a string.
    let [_, _, _, 0, 10, rest @ ..] = packet else {
        return None;
    };
    let end = rest.iter().position(|byte| *byte == 0)?;
    // The connection ID, the first part of the scramble and a filler precede the flags.
    *rest.get_mut(end + 1 + 4 + 8 + 1 + 1)? |= MYSQL_TLS_FLAG;
    Some(())
}

fn decrypt(session: &mut ServerConnection, mut bytes: &[u8], plain: &mut Vec<u8>) -> bool {
    while !bytes.is_empty() {
        let (Ok(1..), Ok(state)) = (session.read_tls(&mut bytes), session.process_new_packets())
        else {
            return true;
        };
        // This fails with `WouldBlock` once it has read all there is.
        let _ = session.reader().read_to_end(plain);
        if state.peer_has_closed() {
            session.send_close_notify();
            return true;
        }
    }
    false
}

impl Transport for OptionalTls {
    fn receive(&mut self, bytes: &[u8], plain: &mut Vec<u8>) -> bool {
        match &mut self.phase {
            Phase::Negotiating(start) => {
                let bytes = [&std::mem::take(start), bytes].concat();
                match self.protocol {
                    WireProtocol::Postgres => self.negotiate_postgres(bytes, plain),
                    WireProtocol::MySql => self.negotiate_mysql(bytes, plain),
                }
            }
            Phase::Greeting | Phase::Plain => {
                plain.extend_from_slice(bytes);
                false
            }
            Phase::Encrypted(session) => decrypt(session, bytes, plain),
        }
    }

    fn send(&mut self, plain: &[u8]) {
        match &mut self.phase {
            // The buffer has no limit, so this cannot fail.
            Phase::Encrypted(session) => drop(session.writer().write_all(plain)),
            Phase::Greeting if !plain.is_empty() => {
                self.output.extend_from_slice(plain);
                let offer = CONFIG.as_ref().and_then(|_| offer_tls(&mut self.output));
                self.phase = offer.map_or(Phase::Plain, |()| Phase::Negotiating(Vec::new()));
            }
            Phase::Greeting | Phase::Negotiating(_) | Phase::Plain => {
                self.output.extend_from_slice(plain);
            }
        }
    }

    fn close(&mut self) {
        if let Phase::Encrypted(session) = &mut self.phase {
            session.send_close_notify();
        }
    }

    fn take_output(&mut self) -> Vec<u8> {
        let mut output = std::mem::take(&mut self.output);
        if let Phase::Encrypted(session) = &mut self.phase {
            while session.wants_write() && session.write_tls(&mut output).is_ok() {}
        }
        output
    }
}

//! Parses the response to a request. See RFC 9112, section 6.3, for the length of a body.

use std::io::Read;
use std::sync::Arc;

use flate2::read::{MultiGzDecoder, ZlibDecoder};
use httparse::{Header, Status};
use rowlock_model::http::{Request, Response};
use rowlock_model::redact::{self, Secrets};

use super::credential::{self, Credential};
use super::markup;
use crate::content::Content;

pub(super) const HEADERS_MAX: usize = 256;

/// The number of characters of a body that a report shows.
const EXCERPT_CHARS: usize = 200;

/// The maximum size of an HTTP body. A longer response counts as a failure, so that an endless one
/// cannot exhaust the memory.
pub(super) const BODY_MAX_BYTES: usize = 16 << 20;

/// Why some bytes are not a response.
pub(super) enum Problem {
    Incomplete,
    Invalid(String),
}

/// Returns the response in `bytes`, or `None` if more bytes are needed and can still arrive.
pub(super) fn parse(request: &Request, bytes: &[u8], is_closed: bool) -> Option<Response> {
    let title = Arc::clone(&request.title);
    let message = match message(bytes, request.method == "HEAD", is_closed) {
        Ok(message) => message,
        Err(problem) => {
            let reason = match problem {
                Problem::Invalid(error) => format!("the response is not valid HTTP/1 ({error})"),
                Problem::Incomplete if !is_closed => return None,
                Problem::Incomplete => "the connection closed without a complete response".into(),
            };
            return Some(Response::missing(title, reason));
        }
    };
    let body = message.decompressed.unwrap_or(message.body);
    let mut content = Content::default();
    content.append(&body);
    Some(Response {
        request: title,
        status: Ok(message.status),
        location: message.location,
        body: excerpt(&body),
        content: content.text(),
    })
}

/// A complete response.
pub(super) struct Message<'a> {
    pub(super) status: u16,
    /// The path and the query of a redirect.
    location: Option<String>,
    /// The values of its `Set-Cookie` headers.
    cookies: Vec<String>,
    /// The body without its chunking.
    pub(super) body: Vec<u8>,
    /// The body without its content coding, if it has one that is known.
    decompressed: Option<Vec<u8>>,
    /// The bytes from the status line on.
    pub(super) bytes: &'a [u8],
}

impl Message<'_> {
    pub(super) fn credentials(&self) -> Vec<Credential> {
        let body = self.decompressed.as_ref().unwrap_or(&self.body);
        credential::find(&self.cookies, body)
    }
}

/// Parses the first final response in `bytes`, skipping interim ones such as `100 Continue`. Also
/// registers the secrets in it, so that they are masked in all of Rowlock's output.
pub(super) fn message(
    mut bytes: &[u8],
    is_head: bool,
    is_closed: bool,
) -> Result<Message<'_>, Problem> {
    if bytes.len() > BODY_MAX_BYTES {
        return Err(Problem::Invalid(format!(
            "it exceeds Rowlock's limit of {BODY_MAX_BYTES} bytes"
        )));
    }
    loop {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Response::new(&mut headers);
        let start = bytes;
        bytes = &bytes[complete(head.parse(bytes))?..];
        let exact_header = |name: &str| {
            let found = head
                .headers
                .iter()
                .rfind(|h| h.name.eq_ignore_ascii_case(name));
            found.map(|header| String::from_utf8_lossy(header.value))
        };
        let header = |name: &str| exact_header(name).map(|value| value.to_ascii_lowercase());
        let status = head.code.unwrap_or_default();
        let body = match (header("Transfer-Encoding"), header("Content-Length")) {
            _ if matches!(status, 100 | 102..200) => continue,
            _ if is_head || matches!(status, 101 | 204 | 304) => Vec::new(),
            (Some(coding), _) if coding.trim().ends_with("chunked") => join_chunks(bytes)?,
            (None, Some(length)) => {
                let invalid = |_| Problem::Invalid("invalid Content-Length".to_owned());
                let length: usize = length.trim().parse().map_err(invalid)?;
                bytes.get(..length).ok_or(Problem::Incomplete)?.to_vec()
            }
            _ if is_closed => bytes.to_vec(),
            _ => return Err(Problem::Incomplete),
        };
        let decompressed = header("Content-Encoding").and_then(|coding| decompress(&coding, &body));
        redact::remember(|secrets| {
            add_headers(secrets, head.headers);
            let plain = decompressed.as_ref().unwrap_or(&body);
            let text = str::from_utf8(plain).unwrap_or_default();
            secrets.add_response(text);
            markup::add_attributes(secrets, text);
        });
        let location = exact_header("Location").filter(|_| (300..400).contains(&status));
        let headers = head.headers.iter();
        let cookies = headers.filter(|header| header.name.eq_ignore_ascii_case("Set-Cookie"));
        let cookies = cookies.map(|header| String::from_utf8_lossy(header.value).into_owned());
        return Ok(Message {
            status,
            cookies: cookies.collect(),
            location: location.as_deref().map(path_and_query),
            body,
            decompressed,
            bytes: start,
        });
    }
}

/// Removes a content coding (RFC 9110, section 8.4.1). Returns `None` if the coding is unknown, or
/// the result is invalid or too long.
fn decompress(coding: &str, body: &[u8]) -> Option<Vec<u8>> {
    let decoder: Box<dyn Read> = match coding.trim() {
        "gzip" | "x-gzip" => Box::new(MultiGzDecoder::new(body)),
        "deflate" => Box::new(ZlibDecoder::new(body)),
        _ => return None,
    };
    let mut plain = Vec::new();
    let mut bounded = decoder.take(BODY_MAX_BYTES as u64 + 1);
    bounded.read_to_end(&mut plain).ok()?;
    (plain.len() <= BODY_MAX_BYTES).then_some(plain)
}

pub(super) fn add_headers(secrets: &mut Secrets, headers: &[Header<'_>]) {
    for header in headers {
        secrets.add_header(header.name, &String::from_utf8_lossy(header.value));
    }
}

/// Returns the path and the query of a URL. The host is dropped because it may include the port,
/// which differs between runs.
fn path_and_query(url: &str) -> String {
    let url = url.trim().split('#').next().unwrap_or_default();
    let (address, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let path = match address.split_once("://") {
        Some((_, rest)) => rest.find('/').map_or("/", |at| &rest[at..]),
        None => address,
    };
    format!("{path}{query}")
}

pub(super) fn join_chunks(mut bytes: &[u8]) -> Result<Vec<u8>, Problem> {
    let mut body = Vec::new();
    loop {
        let (start, size) = complete(httparse::parse_chunk_size(bytes))?;
        if size == 0 {
            let mut trailer = [httparse::EMPTY_HEADER; HEADERS_MAX];
            complete(httparse::parse_headers(&bytes[start..], &mut trailer))?;
            return Ok(body);
        }
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        let (chunk, rest) = bytes[start..]
            .split_at_checked(size)
            .ok_or(Problem::Incomplete)?;
        body.extend(chunk);
        bytes = rest.get("\r\n".len()..).ok_or(Problem::Incomplete)?;
    }
}

fn complete<T>(parsed: Result<Status<T>, impl ToString>) -> Result<T, Problem> {
    match parsed {
        Ok(Status::Complete(value)) => Ok(value),
        Ok(Status::Partial) => Err(Problem::Incomplete),
        Err(error) => Err(Problem::Invalid(error.to_string())),
    }
}

/// Returns the start of a body on one line.
fn excerpt(body: &[u8]) -> String {
    let Ok(text) = str::from_utf8(body) else {
        return "(not text)".to_owned();
    };
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    let line = words
        .filter(|w| !w.is_empty())
        .collect::<Vec<_>>()
        .join(" ");
    match line.char_indices().nth(EXCERPT_CHARS) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(method: &str) -> Request {
        Request {
            title: "r".into(),
            method: method.into(),
            path: "/".into(),
            headers: Vec::new(),
            body: String::new(),
        }
    }

    fn parsed(method: &str, bytes: &str, is_closed: bool) -> Option<String> {
        parse(&request(method), bytes.as_bytes(), is_closed).map(|response| response.to_string())
    }

    #[test]
    fn a_redirect_keeps_its_query_but_not_its_host() {
        for (url, expected) in [
            ("http://localhost:4711/a?b=1#c", "/a?b=1"),
            ("http://localhost:4711", "/"),
            ("http://localhost:4711?b=/c", "/?b=/c"),
            (
                "/login?next=http://shop/cart",
                "/login?next=http://shop/cart",
            ),
        ] {
            assert_eq!(path_and_query(url), expected);
        }
    }

    #[test]
    fn the_content_is_the_whole_body_without_its_coding_and_is_not_shown() {
        let text = "word\n".repeat(100) + "last";
        let mut bytes =
            b"HTTP/1.1 302 \r\nLocation: /aB\r\nContent-Encoding: GZIP\r\n\r\n".to_vec();
        let mut encoder =
            flate2::read::GzEncoder::new(text.as_bytes(), flate2::Compression::fast());
        encoder.read_to_end(&mut bytes).unwrap();
        let response = parse(&request("GET"), &bytes, true).unwrap();
        assert_eq!(*response.content, text);
        assert_eq!(response.location.as_deref(), Some("/aB"));
        assert!(!format!("{response:?}").contains("/aB"));
        assert!(!format!("{response} {response:?}").contains("last"));
    }

    #[test]
    fn a_response_is_complete_only_with_its_last_byte() {
        let chunks = "Transfer-Encoding: chunked\r\n\r\n2\r\na\n\r\n1;x=y\r\nb\r\n0\r\n\r\n";
        let interim = "Link: </a>\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n";
        let cases = [
            ("GET", "200 OK", "content-length: 2\r\n\r\nab", "r: 200 ab"),
            ("GET", "200 OK", chunks, "r: 200 a b"),
            ("HEAD", "200 OK", "Content-Length: 2\r\n\r\n", "r: 200"),
            ("GET", "103 Early Hints", interim, "r: 204"),
        ];
        for (method, status, rest, expected) in cases {
            let bytes = format!("HTTP/1.1 {status}\r\n{rest}");
            assert_eq!(parsed(method, &bytes, false).as_deref(), Some(expected));
            for end in 0..bytes.len() {
                assert_eq!(parsed(method, &bytes[..end], false), None);
                let cut = parsed(method, &bytes[..end], true).unwrap();
                assert_eq!(cut, "r: the connection closed without a complete response");
            }
        }
    }

    #[test]
    fn a_body_without_a_length_ends_with_the_connection() {
        let bytes = "HTTP/1.0 200 OK\r\n\r\nab";
        assert_eq!(parsed("GET", bytes, false), None);
        assert_eq!(parsed("GET", bytes, true).as_deref(), Some("r: 200 ab"));
    }

    #[test]
    fn another_protocol_is_rejected() {
        let response = parsed("GET", "SSH-2.0\r\n", false).unwrap();
        assert!(response.contains("not valid HTTP/1"), "{response}");
    }
}

//! Heads and bodies of HTTP/1 messages on Docker's sockets (RFC 9112).
//!
//! hyper cannot serve them: it limits a URL to 64 KiB, and cannot give up a connection before the answer.

use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use httparse::{EMPTY_HEADER, Header, Status};
use thiserror::Error;

/// Longest head, including the URL. It is the limit of Docker's server.
pub const HEAD_BYTES: usize = (1 << 20) + 4096;
const HEADERS: usize = 1000;
/// Longest line between the chunks of a body.
const LINE_BYTES: usize = 4096;

/// Why bytes are no message.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum Malformed {
    /// The head exceeds a limit.
    #[error("the request is too large; URL and headers can have at most 1 MiB, in {HEADERS} lines")]
    TooLarge,
    /// A part violates the syntax.
    #[error("malformed message: {0}; send HTTP/1.0 or HTTP/1.1")]
    Syntax(String),
}

/// A parsed value and the number of its bytes; `None` if more bytes are needed.
pub type Parsed<T> = Result<Option<(T, usize)>, Malformed>;

/// A request without its body.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestHead {
    /// Its method.
    pub method: Method,
    /// Path and query, as they were sent.
    pub target: String,
    /// Whether it uses HTTP/1.0, which has no chunks.
    pub is_http10: bool,
    /// Its headers.
    pub headers: HeaderMap,
}

/// The next part of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// This many bytes, and nothing else.
    Length(u64),
    /// The line with the size of a chunk.
    ChunkSize,
    /// This many bytes of a chunk, and a line break.
    Chunk(u64),
    /// Lines after the last chunk.
    Trailers,
    /// All bytes of the connection.
    UntilClose,
}

impl RequestHead {
    /// Parses the start of `input`.
    pub fn parse(input: &[u8]) -> Parsed<Self> {
        let mut room = vec![EMPTY_HEADER; HEADERS];
        let mut request = httparse::Request::new(&mut room);
        let Some(length) = complete(request.parse(input), input)? else {
            return Ok(None);
        };
        let target = request.path.unwrap_or_default();
        // Clients of a proxy send the whole URL.
        let after_host = target.strip_prefix("http://").map(|rest| {
            let start = rest.find('/');
            start.map_or("/", |start| &rest[start..])
        });
        let head = Self {
            method: request.method.unwrap_or_default().parse().map_err(syntax)?,
            target: after_host.unwrap_or(target).to_owned(),
            is_http10: request.version == Some(0),
            headers: header_map(request.headers)?,
        };
        Ok(Some((head, length)))
    }

    /// Returns the name of its protocol.
    pub fn version(&self) -> &'static str {
        if self.is_http10 {
            "HTTP/1.0"
        } else {
            "HTTP/1.1"
        }
    }

    /// Returns the head as it is sent.
    pub fn encode(&self) -> Vec<u8> {
        let start = format!("{} {} {}", self.method, self.target, self.version());
        encode_head(&start, &self.headers)
    }

    /// Whether the client may send another request on its connection.
    pub fn keeps_alive(&self) -> bool {
        let values = self.headers.get_all(CONNECTION).into_iter();
        let mut options = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
        let has = |wanted: &[u8], option: &[u8]| option.trim_ascii().eq_ignore_ascii_case(wanted);
        if self.is_http10 {
            options.any(|option| has(b"keep-alive", option))
        } else {
            !options.any(|option| has(b"close", option))
        }
    }
}

/// Parses status and headers at the start of `input`.
pub fn parse_response(input: &[u8]) -> Parsed<(StatusCode, HeaderMap)> {
    let mut room = vec![EMPTY_HEADER; HEADERS];
    let mut response = httparse::Response::new(&mut room);
    let Some(length) = complete(response.parse(input), input)? else {
        return Ok(None);
    };
    let status = StatusCode::from_u16(response.code.unwrap_or_default()).map_err(syntax)?;
    Ok(Some(((status, header_map(response.headers)?), length)))
}

/// Whether a response has a body.
pub fn has_body(method: &Method, status: StatusCode) -> bool {
    method != Method::HEAD && ![StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&status)
}

/// Returns a first line with headers. Their names have capitals like Docker's, because scripts search for them.
pub fn encode_head(start: &str, headers: &HeaderMap) -> Vec<u8> {
    let mut head = format!("{start}\r\n").into_bytes();
    for (name, value) in headers {
        for word in name.as_str().split_inclusive('-') {
            let first = head.len();
            head.extend(word.as_bytes());
            head[first].make_ascii_uppercase();
        }
        head.extend([b": ", value.as_bytes(), b"\r\n"].concat());
    }
    head.extend(b"\r\n");
    head
}

impl Framing {
    /// Returns the framing that headers announce, if they do.
    pub fn of(headers: &HeaderMap) -> Result<Option<Self>, Malformed> {
        match Vec::from_iter(headers.get_all(TRANSFER_ENCODING))[..] {
            [] => {}
            [one] if one.as_bytes().eq_ignore_ascii_case(b"chunked") => {
                return Ok(Some(Self::ChunkSize));
            }
            _ => return Err(syntax("Transfer-Encoding is not `chunked`")),
        }
        let Some(first) = headers.get(CONTENT_LENGTH) else {
            return Ok(None);
        };
        let length = first.to_str().ok().and_then(|text| text.parse().ok());
        match length {
            Some(length) if headers.get_all(CONTENT_LENGTH).iter().all(|it| it == first) => {
                Ok(Some(Self::Length(length)))
            }
            _ => Err(syntax("Content-Length is not one number")),
        }
    }

    /// Whether the body has ended.
    pub fn has_ended(self) -> bool {
        self == Self::Length(0)
    }

    /// Consumes the start of `input`. The parsed value is true if those bytes are data of the body.
    pub fn advance(&mut self, input: &[u8]) -> Parsed<bool> {
        let (next, is_data, length) = match *self {
            _ if input.is_empty() || self.has_ended() => return Ok(None),
            Self::UntilClose => (Self::UntilClose, true, input.len()),
            Self::Length(left) => {
                let taken = left.min(input.len() as u64);
                (Self::Length(left - taken), true, taken as usize)
            }
            Self::Chunk(left) if left > 0 => {
                let taken = left.min(input.len() as u64);
                (Self::Chunk(left - taken), true, taken as usize)
            }
            _ => match input
                .iter()
                .take(LINE_BYTES)
                .position(|byte| *byte == b'\n')
            {
                Some(end) => (self.after_line(&input[..=end])?, false, end + 1),
                None if input.len() < LINE_BYTES => return Ok(None),
                None => return Err(syntax("a line between chunks is too long")),
            },
        };
        *self = next;
        Ok(Some((is_data, length)))
    }

    fn after_line(self, line: &[u8]) -> Result<Self, Malformed> {
        match (self, line.trim_ascii().is_empty()) {
            (Self::Trailers, true) => Ok(Self::Length(0)),
            (Self::Trailers, false) => Ok(Self::Trailers),
            (Self::Chunk(_), true) => Ok(Self::ChunkSize),
            (Self::Chunk(_), false) => Err(syntax("a chunk is longer than its size")),
            (_, is_empty) => match httparse::parse_chunk_size(line) {
                Ok(Status::Complete((_, 0))) if !is_empty => Ok(Self::Trailers),
                Ok(Status::Complete((_, size))) if !is_empty => Ok(Self::Chunk(size)),
                _ => Err(syntax("invalid size of a chunk")),
            },
        }
    }
}

fn complete(parsed: httparse::Result<usize>, input: &[u8]) -> Result<Option<usize>, Malformed> {
    match parsed {
        Ok(Status::Complete(length)) if length <= HEAD_BYTES => Ok(Some(length)),
        Ok(Status::Partial) if input.len() < HEAD_BYTES => Ok(None),
        Ok(_) | Err(httparse::Error::TooManyHeaders) => Err(Malformed::TooLarge),
        Err(error) => Err(syntax(error)),
    }
}

fn header_map(headers: &[Header<'_>]) -> Result<HeaderMap, Malformed> {
    let pairs = headers.iter().map(|header| {
        let name = HeaderName::try_from(header.name).map_err(syntax)?;
        Ok((name, HeaderValue::try_from(header.value).map_err(syntax)?))
    });
    pairs.collect()
}

fn syntax(why: impl ToString) -> Malformed {
    Malformed::Syntax(why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(text: &str) -> RequestHead {
        RequestHead::parse(text.as_bytes()).unwrap().unwrap().0
    }

    /// Returns the body and the remaining input, which arrives in pieces of this size.
    fn body(mut framing: Framing, input: &str, piece: usize) -> Result<(String, &str), Malformed> {
        let (mut body, mut start, mut end) = (String::new(), 0, 0);
        while !framing.has_ended() {
            let Some((is_data, length)) = framing.advance(&input.as_bytes()[start..end])? else {
                assert!(end < input.len(), "{input:?} is incomplete");
                end = input.len().min(end + piece);
                continue;
            };
            if is_data {
                body += &input[start..start + length];
            }
            start += length;
        }
        Ok((body, &input[start..]))
    }

    #[test]
    fn head_is_sent_on_unchanged() {
        let text = "POST /a?b={\"c\"} HTTP/1.0\r\nX-Registry-Auth: e\r\n\r\n";
        assert_eq!(head(text).encode(), text.as_bytes());
        assert_eq!(head("GET http://docker/a?b HTTP/1.1\n\n").target, "/a?b");
        assert_eq!(RequestHead::parse(&text.as_bytes()[..30]), Ok(None));
    }

    #[test]
    fn url_has_dockers_limit() {
        let request = |length| format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(length));
        assert_eq!(head(&request(1 << 20)).target.len(), (1 << 20) + 1);
        let excess = request(HEAD_BYTES);
        for input in [&excess[..], &excess[..HEAD_BYTES]] {
            let parsed = RequestHead::parse(input.as_bytes());
            assert_eq!(parsed, Err(Malformed::TooLarge));
        }
    }

    #[test]
    fn version_and_header_decide_on_keep_alive() {
        for (rest, wanted) in [
            ("1.1", true),
            ("1.1\nConnection: TE, Close", false),
            ("1.0", false),
            ("1.0\nConnection: keep-alive", true),
        ] {
            let head = head(&format!("GET / HTTP/{rest}\n\n"));
            assert_eq!(head.keeps_alive(), wanted, "{rest}");
        }
    }

    #[test]
    fn body_ends_before_the_next_message() {
        let chunks = "2;a=b\r\nab\r\nA\r\n0123456\r\n9\r\n0\r\nSum: 1\r\n\r\nGET";
        for piece in [1, 3, 100] {
            let read = body(Framing::ChunkSize, chunks, piece);
            assert_eq!(read, Ok(("ab0123456\r\n9".to_owned(), "GET")));
            let read = body(Framing::Length(2), "abGET", piece);
            assert_eq!(read, Ok(("ab".to_owned(), "GET")));
        }
    }

    #[test]
    fn unclear_framing_is_refused() {
        for headers in [
            "Content-Length: x",
            "Content-Length: 1\nContent-Length: 2",
            "Transfer-Encoding: gzip",
        ] {
            let head = head(&format!("POST / HTTP/1.1\n{headers}\n\n"));
            assert!(Framing::of(&head.headers).is_err(), "{headers}");
        }
        for chunks in ["x\r\n", "\r\n", "1\r\nab\r\n", &"0".repeat(LINE_BYTES)] {
            assert!(body(Framing::ChunkSize, chunks, 9).is_err(), "{chunks:?}");
        }
    }
}

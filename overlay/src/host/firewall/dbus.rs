//! Method calls on the D-Bus system bus, as far as firewalld needs them: arguments are strings, and settings
//! that an earlier call has returned. The D-Bus specification describes the format.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

const SOCKET: &str = "/run/dbus/system_bus_socket";
/// Programs of one host use its byte order.
const BYTE_ORDER: u8 = if cfg!(target_endian = "little") {
    b'l'
} else {
    b'B'
};
/// Message types.
const CALL: u8 = 1;
const RETURN: u8 = 2;
const ERROR: u8 = 3;
/// Flag that keeps the bus from starting a stopped service.
const NO_AUTO_START: u8 = 2;
/// Header field with the serial number of the call that a message answers.
const REPLY_SERIAL: u8 = 5;
/// Length of a header without its fields.
const FIXED_LEN: usize = 16;
/// Limit for the size of a message.
const MESSAGE_MAX: usize = 16 << 20;
/// Calls that are sent at once. The bus permits 128 pending ones.
const PENDING_MAX: usize = 100;
/// Limit for unrelated messages between two replies.
const SIGNALS_MAX: usize = 16;

/// A method call.
#[derive(Clone, Debug)]
pub(super) struct Call<'a> {
    pub(super) service: &'a str,
    pub(super) path: &'a str,
    pub(super) interface: &'a str,
    pub(super) method: &'a str,
    pub(super) strings: Vec<&'a str>,
    /// Last argument: a dictionary of type `a{sv}`.
    pub(super) dictionary: Option<&'a Dictionary>,
}

/// Body of a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Reply(Vec<u8>);

/// Values by their keys.
pub(super) type Dictionary = BTreeMap<String, Variant>;

/// An encoded array or boolean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Variant {
    signature: String,
    /// The elements of an array, or the value.
    content: Vec<u8>,
}

impl Variant {
    /// Returns an empty array or `false`, of the same type.
    pub(super) fn emptied(&self) -> Self {
        let len = if self.signature == "b" { 4 } else { 0 };
        Self {
            signature: self.signature.clone(),
            content: vec![0; len],
        }
    }
}

/// Returns the alignment of an array's elements: structures, or strings.
fn alignment(signature: &str) -> usize {
    if signature.starts_with("a(") { 8 } else { 4 }
}

/// Reply, or the service's reason for a refusal.
pub(super) type Outcome = Result<Reply, String>;

/// Connection to the system bus.
#[derive(Debug)]
pub(super) struct Bus {
    stream: UnixStream,
    serial: usize,
}

impl Bus {
    pub(super) fn connect(timeout: Duration) -> io::Result<Self> {
        let stream = UnixStream::connect(SOCKET)
            .map_err(|error| io::Error::other(format!("cannot connect to {SOCKET}: {error}")))?;
        let mut bus = Self { stream, serial: 0 };
        bus.set_timeout(timeout)?;
        let user = nix::unistd::geteuid().to_string();
        let user: Vec<String> = user.bytes().map(|digit| format!("{digit:02x}")).collect();
        let greeting = format!("\0AUTH EXTERNAL {}\r\n", user.concat());
        bus.stream.write_all(greeting.as_bytes())?;
        let mut line = [0; 256];
        let len = bus.stream.read(&mut line)?;
        if !line.starts_with(b"OK ") || !line[..len].ends_with(b"\r\n") {
            return Err(io::Error::other("the system bus refuses this user"));
        }
        bus.stream.write_all(b"BEGIN\r\n")?;
        bus.call(Call {
            service: "org.freedesktop.DBus",
            path: "/org/freedesktop/DBus",
            interface: "org.freedesktop.DBus",
            method: "Hello",
            strings: Vec::new(),
            dictionary: None,
        })?;
        Ok(bus)
    }

    /// Sets the time limit for each reply.
    pub(super) fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.stream.set_read_timeout(Some(timeout))?;
        self.stream.set_write_timeout(Some(timeout))
    }

    /// Calls a method; a refusal is an error.
    pub(super) fn call(&mut self, call: Call<'_>) -> io::Result<Reply> {
        let method = call.method;
        let outcome = self.call_all(&[call])?.pop().ok_or_else(invalid)?;
        outcome.map_err(|reason| io::Error::other(format!("{method}: {reason}")))
    }

    /// Sends calls without waiting in between, so that the service handles them in direct succession.
    pub(super) fn call_all(&mut self, calls: &[Call<'_>]) -> io::Result<Vec<Outcome>> {
        let mut outcomes = BTreeMap::new();
        for calls in calls.chunks(PENDING_MAX) {
            let mut bytes = Vec::new();
            for call in calls {
                self.serial += 1;
                bytes.extend(call.encode(self.serial));
            }
            self.stream.write_all(&bytes)?;
            for _ in calls {
                let mut messages = (0..SIGNALS_MAX).filter_map(|_| self.receive().transpose());
                let (serial, outcome) = messages.next().ok_or_else(invalid)??;
                outcomes.insert(serial, outcome);
            }
        }
        Ok(outcomes.into_values().collect())
    }

    /// Reads a message. Returns the call's serial number and its outcome, or `None` if it is no reply.
    fn receive(&mut self) -> io::Result<Option<(usize, Outcome)>> {
        let mut fixed = [0; FIXED_LEN];
        self.stream.read_exact(&mut fixed)?;
        let (body_len, fields_len) = (Reader(&fixed, 4).number()?, Reader(&fixed, 12).number()?);
        if fixed[0] != BYTE_ORDER || body_len.max(fields_len) > MESSAGE_MAX {
            return Err(invalid());
        }
        let mut rest = vec![0; fields_len.next_multiple_of(8) + body_len];
        self.stream.read_exact(&mut rest)?;
        let body = Reply(rest.split_off(fields_len.next_multiple_of(8)));
        let outcome = match fixed[1] {
            RETURN => Ok(body),
            ERROR => Err(body.string().unwrap_or_default()),
            _ => return Ok(None),
        };
        let mut fields = Reader(&rest, 0);
        loop {
            fields.1 = fields.1.next_multiple_of(8);
            match *fields.take(4)? {
                [REPLY_SERIAL, ..] => return Ok(Some((fields.number()?, outcome))),
                [_, _, b'u', _] => fields.number().map(drop)?,
                [_, _, b'g', _] => fields.signature().map(drop)?,
                _ => fields.string().map(drop)?,
            }
        }
    }
}

impl Call<'_> {
    fn encode(&self, serial: usize) -> Vec<u8> {
        let mut signature = "s".repeat(self.strings.len());
        let mut body = Writer::default();
        for text in &self.strings {
            body.string(text);
        }
        if let Some(dictionary) = self.dictionary {
            signature += "a{sv}";
            body.dictionary(dictionary);
        }
        let mut fields = Writer::default();
        for (code, kind, text) in [
            (1, b'o', self.path),
            (2, b's', self.interface),
            (3, b's', self.method),
            (6, b's', self.service),
        ] {
            fields.0.extend([code, 1, kind, 0]);
            fields.string(text);
            fields.align(8);
        }
        fields.0.extend([8, 1, b'g', 0]);
        fields.signature(&signature);
        let mut message = Writer(vec![BYTE_ORDER, CALL, NO_AUTO_START, 1]);
        for number in [body.0.len(), serial, fields.0.len()] {
            message.number(number);
        }
        message.0.extend(fields.0);
        message.align(8);
        message.0.extend(body.0);
        message.0
    }
}

impl Reply {
    /// Reads a reply of type `s`.
    pub(super) fn string(&self) -> io::Result<String> {
        Reader(&self.0, 0).string()
    }

    /// Reads a reply of type `as`.
    pub(super) fn strings(&self) -> io::Result<Vec<String>> {
        let mut reader = Reader(&self.0, 4);
        let more = || (reader.1 < self.0.len()).then(|| reader.string());
        std::iter::from_fn(more).collect()
    }

    /// Reads the arrays and booleans in a reply of type `a{sv}`.
    pub(super) fn dictionary(&self) -> io::Result<Dictionary> {
        let mut found = Dictionary::new();
        let mut reader = Reader(&self.0, 8);
        while reader.1 < self.0.len() {
            let (key, signature) = (reader.string()?, reader.signature()?);
            let len = match signature.as_bytes() {
                b"s" => reader.string().map(|_| None)?,
                b"i" | b"u" => reader.number().map(|_| None)?,
                b"b" => Some(4),
                [b'a', b's' | b'(', ..] => Some(reader.number()?),
                _ => return Err(invalid()),
            };
            if let Some(len) = len {
                reader.1 = reader.1.next_multiple_of(alignment(&signature));
                let content = reader.take(len)?.to_vec();
                found.insert(key, Variant { signature, content });
            }
            reader.1 = reader.1.next_multiple_of(8);
        }
        Ok(found)
    }
}

#[derive(Default)]
struct Writer(Vec<u8>);

impl Writer {
    fn align(&mut self, to: usize) {
        self.0.resize(self.0.len().next_multiple_of(to), 0);
    }

    fn number(&mut self, number: usize) {
        self.align(4);
        self.0.extend((number as u32).to_ne_bytes());
    }

    fn string(&mut self, text: &str) {
        self.number(text.len());
        self.0.extend(text.bytes().chain([0]));
    }

    fn signature(&mut self, text: &str) {
        self.0.push(text.len() as u8);
        self.0.extend(text.bytes().chain([0]));
    }

    fn dictionary(&mut self, dictionary: &Dictionary) {
        let mut entries = Self::default();
        for (key, value) in dictionary {
            entries.align(8);
            entries.string(key);
            entries.signature(&value.signature);
            if value.signature != "b" {
                entries.number(value.content.len());
            }
            entries.align(alignment(&value.signature));
            entries.0.extend(&value.content);
        }
        self.number(entries.0.len());
        self.align(8);
        self.0.extend(entries.0);
    }
}

/// Bytes, and the offset of the next value.
struct Reader<'a>(&'a [u8], usize);

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> io::Result<&'a [u8]> {
        let bytes = self.0.get(self.1..).and_then(|rest| rest.get(..len));
        self.1 += len;
        bytes.ok_or_else(invalid)
    }

    fn number(&mut self) -> io::Result<usize> {
        self.1 = self.1.next_multiple_of(4);
        let bytes = self.take(4)?.try_into().map_err(|_| invalid())?;
        Ok(u32::from_ne_bytes(bytes) as usize)
    }

    fn string(&mut self) -> io::Result<String> {
        let len = self.number()?;
        self.text(len)
    }

    fn signature(&mut self) -> io::Result<String> {
        let len = self.take(1)?[0];
        self.text(len.into())
    }

    fn text(&mut self, len: usize) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&self.take(len + 1)?[..len]).into_owned())
    }
}

fn invalid() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "unexpected message on the system bus",
    )
}

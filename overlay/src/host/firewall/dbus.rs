//! Blocking method calls on the D-Bus system bus, one at a time or in a batch.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU32;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use futures_util::TryStreamExt;
use tokio::runtime::{self, Runtime};
use tokio::time::timeout;
use zbus::message::Type;
use zbus::{Connection, Message, MessageStream, connection};

const SOCKET: &str = "/run/dbus/system_bus_socket";
/// Calls that are sent at once. The bus permits 128 pending ones.
const PENDING_MAX: usize = 100;

/// A reply, or the service's reason for a refusal.
pub(super) type Outcome = Result<Message, String>;

/// Connection to the system bus. Its functions must not be called from an async task.
#[derive(Debug)]
pub(super) struct Bus {
    messages: MessageStream,
    runtime: Runtime,
    /// Time limit for each reply.
    pub(super) timeout: Duration,
}

impl Bus {
    pub(super) fn connect(limit: Duration) -> io::Result<Self> {
        let stream = UnixStream::connect(SOCKET)
            .map_err(|error| io::Error::other(format!("cannot connect to {SOCKET}: {error}")))?;
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let connection = runtime.block_on(within(
            limit,
            connection::Builder::unix_stream(stream).build(),
        ))?;
        Ok(Self {
            messages: connection.into(),
            runtime,
            timeout: limit,
        })
    }

    /// Calls a method; a refusal is an error.
    pub(super) fn call(&mut self, call: Message) -> io::Result<Message> {
        let method = call
            .header()
            .member()
            .map(ToString::to_string)
            .unwrap_or_default();
        let outcome = self.call_all(&[call])?.remove(0);
        outcome.map_err(|reason| io::Error::other(format!("{method}: {reason}")))
    }

    /// Sends calls without waiting in between, so that the service handles them in direct succession. Returns their
    /// outcomes in the same order.
    pub(super) fn call_all(&mut self, calls: &[Message]) -> io::Result<Vec<Outcome>> {
        let connection = Connection::from(&self.messages);
        let mut replies = BTreeMap::new();
        for batch in calls.chunks(PENDING_MAX) {
            self.runtime
                .block_on(within(self.timeout, connection.send_all(batch)))?;
            let mut pending: BTreeMap<_, _> = batch
                .iter()
                .zip(replies.len()..)
                .map(|(call, position)| (call.primary_header().serial_num(), position))
                .collect();
            while !pending.is_empty() {
                let next = next_reply(&mut self.messages, &mut pending);
                let (position, reply) = self.runtime.block_on(within(self.timeout, next))?;
                replies.insert(position, reply);
            }
        }
        Ok(replies.into_values().map(outcome).collect())
    }
}

/// Waits for the reply to one of the calls with these serial numbers, and returns it with the call's position.
async fn next_reply(
    messages: &mut MessageStream,
    pending: &mut BTreeMap<NonZeroU32, usize>,
) -> zbus::Result<(usize, Message)> {
    while let Some(message) = messages.try_next().await? {
        let serial = message.header().reply_serial();
        if let Some(position) = serial.and_then(|serial| pending.remove(&serial)) {
            return Ok((position, message));
        }
    }
    Err(io::Error::from(io::ErrorKind::UnexpectedEof).into())
}

fn outcome(reply: Message) -> Outcome {
    if reply.message_type() == Type::Error {
        return Err(reply
            .body()
            .deserialize_ignore_signature()
            .unwrap_or_default());
    }
    Ok(reply)
}

async fn within<T>(limit: Duration, work: impl Future<Output = zbus::Result<T>>) -> io::Result<T> {
    timeout(limit, work).await?.map_err(io::Error::other)
}

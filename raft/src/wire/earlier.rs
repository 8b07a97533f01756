//! Converts calls between agents from and to their form before protocol 12, in which each had its own variants.
//! Later topics have no such form.

use weft_model::codec::{decode, encode};
use weft_model::topic::Topic;

use super::{Blob, Request, Response};

/// Returns the earlier form of a call.
pub(crate) fn request(topic: Topic, body: &[u8]) -> Option<Request> {
    match topic {
        Topic::OwnNumbers => decode(body).ok().map(Request::OwnNumbers),
        Topic::ServiceNumbers => decode(body).ok().map(Request::ServiceNumbers),
        Topic::TestTunnel => Some(Request::TestTunnel),
        _ => None,
    }
}

/// Returns the earlier form of an answer.
pub(crate) fn response(topic: Topic, body: &[u8]) -> Option<Response> {
    match topic {
        Topic::OwnNumbers | Topic::ServiceNumbers => decode(body).ok().map(Response::Numbers),
        Topic::TestTunnel => decode(body).ok().map(Response::TunnelTested),
        _ => None,
    }
}

/// Converts an earlier call to [`Request::Agent`]. Returns whether it was one.
pub(crate) fn upgrade(request: &mut Request) -> bool {
    let (topic, body) = match &*request {
        Request::OwnNumbers(service) => (Topic::OwnNumbers, encode(service)),
        Request::ServiceNumbers(service) => (Topic::ServiceNumbers, encode(service)),
        Request::TestTunnel => (Topic::TestTunnel, encode(&())),
        _ => return false,
    };
    *request = Request::Agent(topic, Blob(body.unwrap_or_default()));
    true
}

/// Returns the body of an earlier answer.
pub(crate) fn body(response: &Response) -> Option<Vec<u8>> {
    match response {
        Response::Numbers(numbers) => encode(numbers).ok(),
        Response::TunnelTested(arrives) => encode(arrives).ok(),
        _ => None,
    }
}

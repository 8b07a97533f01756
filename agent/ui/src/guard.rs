//! Admits requests. Other users of the host and other sites in the browser can reach a loopback port too.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use ring::digest::{SHA256, digest};
use weft_api::types::ApiError;

const HEADERS: [(header::HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
];

pub(crate) async fn admit(State(token): State<Arc<str>>, request: Request, next: Next) -> Response {
    let response = match refusal(&request, &token) {
        Some((status, message)) => (status, Json(ApiError::invalid(message))).into_response(),
        None => next.run(request).await,
    };
    (HEADERS, response).into_response()
}

fn refusal(request: &Request, token: &str) -> Option<(StatusCode, &'static str)> {
    let value = |name| {
        request
            .headers()
            .get(name)
            .and_then(|it| it.to_str().ok())
            .unwrap_or_default()
    };
    if !is_loopback(value(header::HOST)) {
        return Some((
            StatusCode::FORBIDDEN,
            "foreign Host header; use localhost or a loopback address",
        ));
    }
    // The time to compare digests reveals nothing about the token.
    let [given, wanted] = [value(header::AUTHORIZATION), &format!("Bearer {token}")]
        .map(|it| digest(&SHA256, it.as_bytes()));
    let is_refused = request.uri().path().starts_with("/api/") && given.as_ref() != wanted.as_ref();
    is_refused.then_some((
        StatusCode::UNAUTHORIZED,
        "missing or wrong token; open the link that 'weft ui' has printed",
    ))
}

/// Prevents DNS rebinding. The port is free, because `ssh -L` may use another one.
fn is_loopback(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name.eq_ignore_ascii_case("localhost")
            || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_hosts_pass() {
        assert!(
            ["127.0.0.1:2380", "localhost:9", "[::1]:2380", "localhost"]
                .into_iter()
                .all(is_loopback)
        );
        assert!(
            ![
                "",
                "example.org",
                "127.0.0.1.example.org",
                "localhost.example.org:2380",
                "192.0.2.1"
            ]
            .into_iter()
            .any(is_loopback)
        );
    }
}

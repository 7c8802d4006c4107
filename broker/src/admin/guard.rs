//! What holds for every answer of the admin port: nothing of it may be had or run by other sites' pages.

use std::net::{IpAddr, SocketAddr};

use axum::extract::{Request, State};
use axum::http::header::{self, HeaderName};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

/// Sent with every answer. The page runs its own script, asks its own address, and that is all.
const HEADERS: [(HeaderName, &str); 5] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

/// Refuses who came by a name that may be a trick, and adds [`HEADERS`] to the answer.
pub(super) async fn check(State(address): State<SocketAddr>, request: Request, next: Next) -> Response {
    let host = request.headers().get(header::HOST).map(|host| host.to_str().unwrap_or_default());
    let mut response = if host.is_none_or(|host| is_ours(host, address)) {
        next.run(request).await
    } else {
        let why = "host name not allowed: reach the admin port as localhost or by IP address\n";
        (StatusCode::MISDIRECTED_REQUEST, why).into_response()
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Whether a request to this host is meant for us. Any site can have its name lead to a loopback address, and
/// its page would then read what we answer (DNS rebinding); no site has an address for a name. Where the port
/// is open to a network, it has names that we can't know.
fn is_ours(host: &str, bound: SocketAddr) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let address = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
    let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    !bound.ip().is_loopback()
        || address.parse::<IpAddr>().is_ok()
        || name == "localhost"
        || name.ends_with(".localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn on_loopback_only_addresses_and_localhost_are_answered() {
        let bound = SocketAddr::from(([127, 0, 0, 1], 9644));
        for host in ["localhost", "LocalHost:9644", "a.localhost.:1", "127.0.0.1:9644", "[::1]:9644", "[::1]"]
        {
            assert!(is_ours(host, bound), "{host}");
        }
        for host in
            ["", "evil.example", "evil.example:9644", "127.0.0.1.evil.example", "localhost.evil", "[::1"]
        {
            assert!(!is_ours(host, bound), "{host}");
        }
    }

    #[test]
    fn on_a_network_any_name_is() {
        assert!(is_ours("broker-1.example:9644", SocketAddr::from(([0, 0, 0, 0], 9644))));
    }
}

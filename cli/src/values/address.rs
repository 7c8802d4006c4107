//! Network addresses: `localhost:9092`, `[::1]:9092`, `PLAINTEXT://host:9092`, a host alone, a port alone.

use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// Kafka's port.
pub(crate) const KAFKA_PORT: u16 = 9092;

/// A host name or IP address, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostPort {
    /// Without the brackets of an IPv6 address.
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl HostPort {
    /// Parses an address without resolving it. A port alone is a port on loopback.
    pub(crate) fn parse(text: &str, default_port: u16) -> Result<HostPort, String> {
        refuse_login(text)?;
        let text = without_scheme(text.trim())?;
        let bare = |host: &str| host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let (host, port) = match text.rsplit_once(':') {
            _ if bare(text).parse::<IpAddr>().is_ok() => (bare(text), None),
            Some((host, port)) => (bare(host), Some(port)),
            None if text.parse::<u64>().is_ok() => ("127.0.0.1".to_owned(), Some(text)),
            None => (text.to_owned(), None),
        };
        let invalid = || format!("expected HOST:PORT, such as localhost:{default_port}, not {text:?}");
        let port = port.map_or(Ok(default_port), |port| {
            port.parse().map_err(|_| format!("{}: a port is a number from 0 to 65535", invalid()))
        })?;
        if matches!(host.as_str(), "" | "*") {
            return Err(format!(
                "the host is missing in {text:?}: write localhost:{port} for this machine, or 0.0.0.0:{port} \
                 to listen on all interfaces"
            ));
        }
        let address = HostPort { host, port };
        let is_name = address.host.chars().all(|c| c.is_alphanumeric() || "-._".contains(c));
        if is_name || !address.is_name() { Ok(address) } else { Err(invalid()) }
    }

    /// Whether the host is a name, not an IP address.
    pub(crate) fn is_name(&self) -> bool {
        self.host.split('%').next().is_none_or(|ip| ip.parse::<IpAddr>().is_err())
    }

    /// The addresses of the host, IPv4 first: that is what most clients try first. Never empty.
    pub(crate) fn resolve_all(&self) -> Result<Vec<SocketAddr>, String> {
        let failed = |reason: &dyn fmt::Display| format!("cannot resolve the host {:?}: {reason}", self.host);
        let found = (self.host.as_str(), self.port).to_socket_addrs().map_err(|error| failed(&error))?;
        let mut found: Vec<_> = found.collect();
        found.sort_by_key(SocketAddr::is_ipv6);
        found.dedup();
        if found.is_empty() { Err(failed(&"it has no address")) } else { Ok(found) }
    }

    /// The address to listen on.
    pub(crate) fn resolve(&self) -> Result<SocketAddr, String> {
        self.resolve_all().map(|all| all[0])
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HostPort { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// Comes first, because the other errors quote the text.
fn refuse_login(text: &str) -> Result<(), String> {
    if text.contains('@') {
        return Err("expected HOST:PORT, without a user or a password".to_owned());
    }
    Ok(())
}

/// Removes a scheme that changes nothing. One that promises TLS or a login must not be dropped silently.
fn without_scheme(text: &str) -> Result<&str, String> {
    let Some((scheme, rest)) = text.split_once("://") else { return Ok(text) };
    if ["plaintext", "tcp", "kafka", "http"].iter().any(|plain| scheme.eq_ignore_ascii_case(plain)) {
        return Ok(rest.trim_end_matches('/'));
    }
    Err(format!(
        "write {rest:?} without {scheme}://; TLS and SASL are configured separately (`tls` and \
         `authentication` of a listener; --tls and --user of a command)"
    ))
}

/// Parses a list of brokers separated by commas, as in Kafka's `bootstrap.servers`. Never empty.
pub(crate) fn brokers(text: &str) -> Result<Vec<HostPort>, String> {
    // A password may have a comma.
    refuse_login(text)?;
    let each = text.trim().trim_end_matches(',').split(',');
    each.map(|broker| HostPort::parse(broker, KAFKA_PORT)).collect()
}

/// The IP addresses of a host that is given without a port.
pub(crate) fn ips(host: &str) -> Result<Vec<IpAddr>, String> {
    let address = HostPort::parse(&format!("[{}]:0", host.trim().trim_matches(['[', ']'])), 0);
    let address = address.map_err(|_| format!("expected an IP address or a host name, not {host:?}"))?;
    Ok(address.resolve_all()?.iter().map(SocketAddr::ip).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_in_every_usual_spelling() {
        for (text, want) in [
            ("127.0.0.1:1", "127.0.0.1:1"),
            (" localhost:1\r", "127.0.0.1:1"),
            ("localhost", "127.0.0.1:9092"),
            ("19092", "127.0.0.1:19092"),
            ("PLAINTEXT://0.0.0.0:1", "0.0.0.0:1"),
            ("http://localhost:1/", "127.0.0.1:1"),
            ("[::1]:1", "[::1]:1"),
            ("::1", "[::1]:9092"),
            ("[::]", "[::]:9092"),
        ] {
            let address = HostPort::parse(text, KAFKA_PORT).and_then(|address| address.resolve());
            assert_eq!(address.map(|address| address.to_string()).as_deref(), Ok(want), "{text}");
        }
        let list: Vec<_> = brokers("a:1, [::1]:2,b,").unwrap().iter().map(HostPort::to_string).collect();
        assert_eq!(list, ["a:1", "[::1]:2", "b:9092"]);
        assert_eq!(ips("localhost").unwrap()[0], IpAddr::from([127, 0, 0, 1]));
    }

    #[test]
    fn other_text_is_refused_with_the_cause() {
        for (text, cause) in [
            (":9092", "0.0.0.0:9092"),
            ("", "the host is missing"),
            ("localhost:90920", "0 to 65535"),
            ("SASL_SSL://localhost:1", "configured separately"),
            ("a b:1", "expected HOST:PORT"),
            ("a:1:2", "expected HOST:PORT"),
        ] {
            let error = HostPort::parse(text, KAFKA_PORT).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}

//! Validates a listener's name and addresses.

use std::net::IpAddr;

use crate::config::{ConfigError, ListenerConfig};

impl ListenerConfig {
    pub(super) fn validate_name(&self, earlier: &[ListenerConfig]) -> Result<(), ConfigError> {
        let Some(name) = &self.name else { return Ok(()) };
        let is_word = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
        let rule = if !is_word || !(1..=64).contains(&name.len()) {
            "must have 1 to 64 letters, digits, hyphens or underscores"
        } else if earlier.iter().any(|other| other.name == self.name) {
            "is the name of another listener"
        } else {
            return Ok(());
        };
        Err(ConfigError::new(format!("listeners[{}].name", earlier.len()), name.escape_debug(), rule))
    }

    pub(super) fn validate(&self, index: usize) -> Result<(), ConfigError> {
        let key = |name: &str| format!("listeners[{index}].{name}");
        if self.address.ip().is_unspecified() && self.advertised.is_none() {
            let rule = "clients cannot connect to a wildcard address: also set `advertised` to \
                this broker's host:port";
            return Err(ConfigError::new(key("address"), self.address, rule));
        }
        let Some(advertised) = &self.advertised else { return Ok(()) };
        match host_and_port(advertised) {
            Some(_) => Ok(()),
            None => Err(ConfigError::new(
                key("advertised"),
                advertised,
                "must be the host:port that clients connect to",
            )),
        }
    }
}

/// What `host:port` tells clients, an IPv6 address without its brackets. None if they can't reach that.
pub(crate) fn host_and_port(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port > 0)?;
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let is_reached = match bare.parse::<IpAddr>() {
        Ok(ip) => !ip.is_unspecified(),
        // Kafka's `PLAINTEXT://` or another port would become part of the name.
        Err(_) => !host.is_empty() && !host.contains(['/', ':', '[']),
    };
    is_reached.then(|| (bare.to_owned(), port))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    /// Pitfall: clients reconnect to the advertised address, so it must be reachable and of their own
    /// listener.
    #[test]
    fn clients_are_told_an_address_that_they_can_reach() {
        let told = |text| host_and_port(text).map(|(host, port)| format!("{host} {port}"));
        assert_eq!(told("broker.example:9092").as_deref(), Some("broker.example 9092"));
        assert_eq!(told("[2001:db8::1]:9092").as_deref(), Some("2001:db8::1 9092"));
        for wrong in [
            "broker.example",
            "broker.example:0",
            "broker.example:9092:9092",
            "PLAINTEXT://broker.example:9092",
            ":9092",
            "0.0.0.0:9092",
            "[::]:9092",
            ":::9092",
        ] {
            assert_eq!(told(wrong), None, "{wrong}");
        }
        let everywhere = SocketAddr::from(([0, 0, 0, 0], 9092));
        let mut listener = ListenerConfig { address: everywhere, ..ListenerConfig::default() };
        assert_eq!(listener.validate(0).unwrap_err().key, "listeners[0].address");
        listener.advertised = Some("broker.example:9092".into());
        assert_eq!(listener.validate(0), Ok(()));
    }
}

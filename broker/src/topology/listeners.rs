//! Finds the listener of another node that serves the same clients as one of this node's.
//!
//! A listener without a name is known by its security protocol, and among several with the same protocol by
//! a number. It keeps that number while its address stays, so removing another listener does not change it.

use serde::{Deserialize, Serialize};
use thalweg_cluster::image::NodeId;
use thalweg_cluster::node::Metadata;

use crate::config::ListenerConfig;
use crate::metadata::terms;
use crate::topology::Listener;

/// A listener, as the metadata log has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NamedListener {
    name: Option<String>,
    protocol: String,
    number: u32,
    advertised: Listener,
}

/// Kafka's name for a listener's security settings.
pub(crate) fn security_protocol(listener: &ListenerConfig) -> &'static str {
    match (listener.authentication, listener.tls.is_some()) {
        (false, false) => "PLAINTEXT",
        (false, true) => "SSL",
        (true, false) => "SASL_PLAINTEXT",
        (true, true) => "SASL_SSL",
    }
}

impl NamedListener {
    pub(crate) fn new(name: Option<String>, protocol: &str, advertised: Listener) -> NamedListener {
        NamedListener { name, protocol: protocol.to_owned(), number: 0, advertised }
    }

    /// None for a node that has not joined since its cluster reached feature level 3.
    pub(crate) fn of_node(metadata: &Metadata, node: NodeId) -> Option<Vec<NamedListener>> {
        metadata.get(&format!("{}{node}", terms::LISTENERS))
    }

    /// Numbers the listeners of a node that had those in `before`.
    pub(crate) fn number(listeners: &mut [NamedListener], before: &[NamedListener]) {
        for listener in listeners.iter_mut() {
            let same = alike(before, listener).into_iter().find(|it| it.advertised == listener.advertised);
            listener.number = same.map_or(0, |it| it.number);
        }
        for at in 0..listeners.len() {
            if listeners[at].number == 0 {
                let taken = alike(listeners, &listeners[at]);
                let free = (1..u32::MAX).find(|number| taken.iter().all(|it| it.number != *number));
                listeners[at].number = free.unwrap_or_default();
            }
        }
    }
}

/// Those with the protocol of `listener`, by number.
fn alike<'a>(all: &'a [NamedListener], listener: &NamedListener) -> Vec<&'a NamedListener> {
    let mut alike = Vec::from_iter(all.iter().filter(|it| it.protocol == listener.protocol));
    alike.sort_by_key(|it| it.number);
    alike
}

/// The address among `theirs` for the clients of `listener`, which is one of `own`.
pub(super) fn counterpart(
    own: &[NamedListener],
    listener: &Listener,
    theirs: &[NamedListener],
) -> Option<Listener> {
    let listener = own.iter().find(|it| it.advertised == *listener)?;
    let (mut own, mut theirs) = (alike(own, listener), alike(theirs, listener));
    let named = |all: &[&NamedListener], like: &NamedListener| {
        all.iter().find(|it| it.name.is_some() && it.name == like.name).map(|it| it.advertised.clone())
    };
    if let Some(address) = named(&theirs, listener) {
        return Some(address);
    }
    // The rest have no names, or are being named or renamed one node at a time.
    let all_own = own.clone();
    own.retain(|it| named(&theirs, it).is_none());
    theirs.retain(|it| named(&all_own, it).is_none());
    let found = match own.len() == theirs.len() {
        true => theirs.get(own.iter().position(|it| *it == listener)?),
        false => theirs.iter().find(|it| it.number == listener.number),
    };
    found.map(|it| it.advertised.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each listener is `[NAME=]PROTOCOL:PORT`.
    fn node(listeners: &str, before: &[NamedListener]) -> Vec<NamedListener> {
        let mut all = Vec::from_iter(listeners.split(' ').map(|text| {
            let (name, rest) = text.split_once('=').map_or((None, text), |it| (Some(it.0.to_owned()), it.1));
            let (protocol, port) = rest.split_once(':').unwrap();
            NamedListener::new(name, protocol, ("host".to_owned(), port.parse().unwrap()))
        }));
        NamedListener::number(&mut all, before);
        all
    }

    /// For each of `own`, the port among `theirs`, or 0.
    fn ports(own: &[NamedListener], theirs: &[NamedListener]) -> Vec<u16> {
        own.iter().map(|it| counterpart(own, &it.advertised, theirs).map_or(0, |it| it.1)).collect()
    }

    #[test]
    fn listeners_match_by_name_and_then_by_protocol() {
        for (own, theirs, wanted) in [
            ("PLAINTEXT:1 SSL:2", "SSL:12", [0, 12]),
            ("PLAINTEXT:1 SSL:2", "SSL:12 PLAINTEXT:11", [11, 12]),
            ("in=SSL:1 out=SSL:2", "out=SSL:12 in=SSL:11", [11, 12]),
            ("in=SSL:1 out=SSL:2", "out=SSL:12", [0, 12]),
            ("in=SSL:1 out=SSL:2", "SSL:11 SSL:12", [11, 12]),
            ("in=SSL:1 out=SSL:2", "public=SSL:12 in=SSL:11", [11, 12]),
            ("in=SSL:1 out=SSL:2", "in=SSL:11 out=PLAINTEXT:12", [11, 0]),
        ] {
            assert_eq!(ports(&node(own, &[]), &node(theirs, &[])), wanted, "{own} and {theirs}");
        }
    }

    #[test]
    fn an_unnamed_listener_keeps_its_place_when_another_is_removed() {
        let (own, before) = (node("SSL:1 SSL:2", &[]), node("SSL:11 SSL:12", &[]));
        let theirs = node("SSL:12", &before);
        assert_eq!((ports(&own, &theirs), ports(&theirs, &own)), (vec![0, 12], vec![2]));
        assert_eq!(ports(&node("SSL:22", &[]), &theirs), [12], "a new node has only that listener");
        assert_eq!(ports(&own, &node("SSL:12 SSL:11", &before)), [11, 12]);
    }
}

//! The first connection, to whichever of the given brokers responds.

use std::collections::BTreeSet;
use std::time::Duration;

use kafka_protocol::messages::FindCoordinatorRequest;
use thalweg_broker::client::{ClientError, Cluster, Settings, To, Token, is_transient};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::values::address::{self, HostPort};

/// An address is tried alone for this long. A silent one then keeps its chance beside the next.
const HEAD_START: Duration = Duration::from_millis(500);

/// The value of `--broker`: at least one address.
#[derive(Clone, Debug)]
pub(super) struct Brokers(Vec<HostPort>);

impl Brokers {
    pub(super) fn parse(text: &str) -> Result<Brokers, String> {
        address::brokers(text).map(Brokers)
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.0.iter().map(ToString::to_string).collect()
    }

    /// Makes an address the first to try, if it is one of them.
    pub(super) fn prefer(&mut self, address: &str) {
        self.0.sort_by_key(|it| it.to_string() != address);
    }

    /// Connects to the first broker that responds. `warn` learns why those before it were passed over.
    pub(super) async fn connect(
        &self,
        settings: Settings,
        token: Option<Token>,
        warn: fn(&str),
    ) -> Result<Cluster, ClientError> {
        let (mut attempts, mut silent, mut untried) = (JoinSet::new(), BTreeSet::new(), 0..self.0.len());
        let (has_choice, mut isolated) = (self.0.len() > 1, None);
        loop {
            if let Some(index) = untried.next() {
                let (address, settings, token) = (self.0[index].to_string(), settings.clone(), token.clone());
                attempts.spawn(async move {
                    let connected = Cluster::connect_with_token(&address, settings, token).await;
                    (index, if has_choice { unless_isolated(connected).await } else { connected })
                });
                silent.insert(index);
            }
            let Ok(ended) = timeout(HEAD_START, attempts.join_next()).await else { continue };
            let (index, result) = ended.expect("an attempt is running").expect("an attempt does not panic");
            silent.remove(&index);
            let is_last = untried.is_empty() && silent.is_empty();
            match result {
                Err(ClientError::Closed { address, api, .. }) if api == "FindCoordinator" => {
                    warn(&format!("{address} is cut off from its cluster"));
                    isolated.get_or_insert(address);
                }
                Err(error) if is_transient(&error) && (!is_last || isolated.is_some()) => {
                    warn(&error.to_string());
                }
                result => {
                    silent.range(..index).for_each(|it| warn(&format!("{} does not respond", self.0[*it])));
                    return result;
                }
            }
            // It can still give the status of the cluster.
            if let Some(address) = isolated.as_ref().filter(|_| is_last) {
                return Cluster::connect_with_token(address, settings, token).await;
            }
        }
    }
}

/// A node that is cut off from its cluster accepts connections, but closes those that ask for a leader or a
/// coordinator. This asks for the coordinators of no groups, which needs no permission.
async fn unless_isolated(connected: Result<Cluster, ClientError>) -> Result<Cluster, ClientError> {
    let mut cluster = connected?;
    let first = cluster.connection(To::Any).await?;
    if first.version::<FindCoordinatorRequest>().is_ok_and(|version| version >= 4) {
        first.call(&FindCoordinatorRequest::default()).await?;
    }
    Ok(cluster)
}

#[test]
fn a_preferred_address_comes_first_and_the_others_keep_their_order() {
    let mut brokers = Brokers::parse("a:1,b:2,[::1]:3,d:4").unwrap();
    brokers.prefer("[::1]:3");
    brokers.prefer("other:5");
    assert_eq!(brokers.addresses(), ["[::1]:3", "a:1", "b:2", "d:4"]);
}

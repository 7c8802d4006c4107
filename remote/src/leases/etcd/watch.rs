//! Watches that survive broken connections, elections and compactions.

use std::sync::Arc;

use etcd_client::{Event, EventType, GetOptions, WatchOptions, WatchResponse, WatchStream};
use tokio::time::sleep;

use super::request::{BACKOFF, Failure};
use super::store::{Shared, entry};
use crate::leases::{Change, MetadataError, MetadataFuture, Revision, Watch, WatchEvent};

/// A place in etcd's history, and the stream that goes on from there, if there is one.
pub(super) struct EtcdWatch {
    shared: Arc<Shared>,
    prefix: String,
    /// Everything up to here has been told; none: nothing that counts.
    after: Option<Revision>,
    stream: Option<WatchStream>,
}

/// What an answer on the stream means.
enum Received {
    WatchEvent(WatchEvent),
    Nothing,
    /// The stream has ended; it is opened again from where it was.
    Ended(String),
    /// What comes next is compacted away.
    TooFarBehind,
}

impl EtcdWatch {
    pub(super) fn new(shared: Arc<Shared>, prefix: &str, after: Option<Revision>) -> EtcdWatch {
        EtcdWatch { shared, prefix: prefix.to_owned(), after, stream: None }
    }

    /// One step: a listing, an opened stream, or an answer on it.
    async fn step(&mut self) -> Result<Received, MetadataError> {
        let Some(after) = self.after else {
            return Ok(match self.shared.list(&self.prefix).await {
                Ok(listing) => Received::WatchEvent(WatchEvent::Anew(listing)),
                Err(MetadataError::Unavailable { reason, .. }) => Received::Ended(reason),
                Err(other) => return Err(other),
            });
        };
        let Some(stream) = &mut self.stream else {
            // No progress notifications: before 3.4.25 they may overtake changes, which would be left out.
            let options = WatchOptions::new().with_prefix().with_start_revision(after.0 as i64 + 1);
            let prefix = self.prefix.as_str();
            let opened = self.shared.members.ask("watch", |member| {
                let (mut watch, options) = (member.watch.clone(), options.clone());
                async move { watch.watch(prefix, Some(options)).await }
            });
            return match opened.await {
                Ok(stream) => {
                    self.stream = Some(stream);
                    Ok(Received::Nothing)
                }
                Err(failure) => self.ended(failure),
            };
        };
        match stream.message().await {
            Ok(Some(answer)) if answer.canceled() && answer.compact_revision() == 0 => {
                self.cancelled(answer.cancel_reason()).await
            }
            Ok(Some(answer)) => Ok(read(&answer)),
            Ok(None) => Ok(Received::Ended("etcd closed the watch stream".to_owned())),
            Err(error) => self.ended(Failure::of(&error)),
        }
    }

    /// etcd cancels a watch alike for an expired token and for a missing permission. A read of the same keys
    /// renews the token, or fails with the reason.
    async fn cancelled(&mut self, reason: &str) -> Result<Received, MetadataError> {
        self.stream = None;
        let (prefix, options) = (self.prefix.as_str(), GetOptions::new().with_prefix().with_count_only());
        let counted = self.shared.members.ask("list", |member| {
            let (mut kv, options) = (member.kv.clone(), options.clone());
            async move { kv.get(prefix, Some(options)).await }
        });
        match counted.await {
            Ok(_) => Ok(Received::Ended(reason.to_owned())),
            Err(failure) => self.ended(failure),
        }
    }

    fn ended(&self, failure: Failure) -> Result<Received, MetadataError> {
        match failure {
            Failure::Silent(reason) | Failure::Untrusted(reason) => Ok(Received::Ended(reason)),
            other => Err(other.at(&self.shared.name, None)),
        }
    }
}

fn read(answer: &WatchResponse) -> Received {
    if answer.compact_revision() != 0 {
        return Received::TooFarBehind;
    }
    let changes: Vec<_> = answer.events().iter().filter_map(change).collect();
    if changes.is_empty() { Received::Nothing } else { Received::WatchEvent(WatchEvent::Changes(changes)) }
}

fn change(event: &Event) -> Option<Change> {
    let entry = event.kv().map(entry)?;
    Some(match event.event_type() {
        EventType::Put => Change::Put(entry),
        EventType::Delete => Change::Deleted { key: entry.key, revision: entry.revision },
    })
}

impl Watch for EtcdWatch {
    fn next(&mut self) -> MetadataFuture<'_, WatchEvent> {
        Box::pin(async move {
            loop {
                match self.step().await? {
                    Received::Nothing => {}
                    Received::WatchEvent(news) => {
                        self.after = match &news {
                            WatchEvent::Anew(listing) => Some(listing.revision),
                            // Not the revision that the answer names: that one may be further on.
                            WatchEvent::Changes(changes) => {
                                changes.last().map(Change::revision).or(self.after)
                            }
                        };
                        return Ok(news);
                    }
                    Received::TooFarBehind => (self.after, self.stream) = (None, None),
                    Received::Ended(reason) => {
                        tracing::debug!(
                            reason,
                            prefix = self.prefix,
                            "an etcd watch was interrupted; reconnecting"
                        );
                        self.stream = None;
                        sleep(BACKOFF.longest()).await;
                    }
                }
            }
        })
    }
}

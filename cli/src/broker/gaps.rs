//! Lists that every broker has a part of, and what is missing from them in an outage.

use anyhow::ensure;
use thalweg_broker::client::{ClientError, Cluster, is_transient};

use crate::broker::leaders::offsets_topic;
use crate::broker::{Leaders, retry_moves};

/// Why a list may lack entries.
#[derive(Default)]
pub(crate) struct Gaps(pub(super) Vec<String>);

impl Gaps {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add(&mut self, other: Gaps) {
        self.0.extend(other.0);
    }

    /// Fails if there are any, so that a script does not take the list for complete.
    pub(crate) fn check(self) -> anyhow::Result<()> {
        ensure!(self.is_empty(), "{}", self.0.join("; "));
        Ok(())
    }
}

/// Collects what the coordinators of groups and transactions list.
pub(crate) async fn ask_every_broker<T>(
    cluster: &mut Cluster,
    list: impl AsyncFn(&mut Cluster, i32) -> Result<Vec<T>, ClientError>,
) -> anyhow::Result<(Vec<T>, Gaps)> {
    let (mut found, mut gaps) = (Vec::new(), Gaps::default());
    // If a broker fails, another may take its part over, so all are asked again.
    let asked = retry_moves(async || {
        cluster.refresh().await?;
        (found, gaps) = (Vec::new(), Gaps::default());
        let mut moved = None;
        for node in cluster.nodes() {
            match list(cluster, node).await {
                Ok(part) => found.extend(part),
                Err(error) if is_transient(&error) => {
                    gaps.0.push(error.to_string());
                    moved = moved.or(Some(error));
                }
                Err(error) => return Err(error.into()),
            }
        }
        moved.map_or(Ok(()), |error| Err(error.into()))
    })
    .await;
    if let Err(error) = asked
        && gaps.is_empty()
    {
        return Err(error);
    }
    // No broker lists the entries of a partition that is offline.
    gaps.add(Leaders::of(&offsets_topic(cluster).await).gaps());
    Ok((found, gaps))
}

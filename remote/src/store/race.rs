//! Tests that a store enforces conditional writes, on which fencing depends.
//!
//! Some stores ignore the condition, and some check it before writing without making the two atomic. Both
//! appear to work until two writers collide, so this makes many writers race for the same names.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tokio::task::JoinSet;

use super::{Created, Failure, ObjectStore, StoreError};

/// Bytes that each writer wants to write: enough that a store which writes in place is caught doing so.
const BYTES: usize = 16 << 10;

/// How often writers met, and what became of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaceReport {
    /// Names that were raced for.
    pub rounds: u32,
    /// Writers for each.
    pub writers: u32,
    /// Rounds that no writer won.
    pub without_winner: u32,
    /// Rounds that several were told they had won.
    pub several_winners: u32,
    /// Rounds after which there was something else than the winner's bytes.
    pub other_bytes: u32,
    /// Rounds after which the object could not be read, or was not in a list.
    pub not_seen: u32,
}

impl RaceReport {
    /// Whether every round had exactly one winner, whose bytes could then be read.
    #[must_use]
    pub fn is_trustworthy(&self) -> bool {
        self.rounds > 0 && self.without_winner + self.several_winners + self.other_bytes + self.not_seen == 0
    }

    /// Counts a race that so many were told they had won.
    pub(crate) fn count_winners(&mut self, winners: usize) {
        self.without_winner += u32::from(winners == 0);
        self.several_winners += u32::from(winners > 1);
    }
}

impl fmt::Display for RaceReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} writers raced for each of {} names", self.writers, self.rounds)?;
        for (count, what) in [
            (self.without_winner, "had no winner"),
            (self.several_winners, "had several winners: the store does not enforce conditional writes"),
            (self.other_bytes, "did not contain the winner's bytes"),
            (self.not_seen, "could not be read or listed right after the write"),
        ] {
            if count > 0 {
                write!(f, "; {count} {what}")?;
            }
        }
        if self.is_trustworthy() { write!(f, "; each had one winner") } else { Ok(()) }
    }
}

/// Lets `writers` create one name at the same time, `rounds` times, below `race/`. Nothing stays there.
///
/// Thirty rounds of sixteen find a store that checks for the object before it writes; one that only does so
/// in rare moments may need hundreds. A real store is used through a [`RetryingStore`](super::RetryingStore),
/// because some stores close the connection of a writer that loses.
///
/// # Errors
/// [`StoreError`]: the store did not respond, which says nothing about its atomicity.
pub async fn race(store: Arc<dyn ObjectStore>, rounds: u32, writers: u32) -> Result<RaceReport, StoreError> {
    let folder = format!("race/{:016x}/", fastrand::u64(..));
    let mut report = RaceReport { writers, ..RaceReport::default() };
    let mut raced = Ok(());
    for round in 0..rounds {
        raced = one_round(&store, &format!("{folder}{round:06}"), &mut report).await;
        if raced.is_err() {
            break;
        }
    }
    // A create that failed may have arrived late, so what there is is asked, not remembered.
    let mut cleaned = Ok(());
    for object in store.list(&folder, "", rounds as usize).await? {
        cleaned = cleaned.and(store.delete(&object.name).await);
    }
    raced.and(cleaned).map(|()| report)
}

async fn one_round(
    store: &Arc<dyn ObjectStore>,
    name: &str,
    report: &mut RaceReport,
) -> Result<(), StoreError> {
    let mut racing = JoinSet::new();
    for writer in 0..report.writers {
        let (store, name) = (store.clone(), name.to_owned());
        racing.spawn(async move {
            let bytes = Bytes::from(format!("writer {writer} of {name};").repeat(BYTES / 32));
            store.create(&name, bytes.clone()).await.map(|created| (created == Created::Yes).then_some(bytes))
        });
    }
    let mut answers = Vec::new();
    while let Some(answer) = racing.join_next().await {
        answers.push(answer.expect("a writer does not panic"));
    }
    let winners: Vec<Bytes> =
        answers.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect();
    report.rounds += 1;
    report.count_winners(winners.len());
    let listed = store.list(name, "", 1).await?;
    match store.get(name).await {
        Ok(found) => {
            report.other_bytes += u32::from(!winners.contains(&found));
            report.not_seen += u32::from(listed.len() != 1);
        }
        Err(error) if error.failure == Failure::NotFound => report.not_seen += 1,
        // A part of one writer's and a part of another's.
        Err(error) if error.failure == Failure::Damaged => report.other_bytes += 1,
        Err(error) => return Err(error),
    }
    Ok(())
}

//! The task that admits a node, and afterwards keeps its part of the terms current.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use thalweg_cluster::image::NodeId;
use thalweg_cluster::node::{Admission, Proposal, Record};
use thalweg_remote::internal::tier::TierExt;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::review::{Applicant, Declaration, Review, Terms, key_of};
use super::settings::{self, TOPIC_DEFAULTS, Values};
use super::store::StoreCheck;
use crate::catalog::commands::ApplyMinIsr;
use crate::metadata::{Change, terms};
use crate::planted::{Planted, planted};
use crate::services::Broker;
use crate::tiering::Verdict;
use crate::topology::NamedListener;

const POLL_WHILE_JOINING: Duration = Duration::from_millis(20);
const POLL_EVERY: Duration = Duration::from_millis(500);
/// After this time, a node joins without waiting for a store that it has used before, or says why it waits.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, PartialEq)]
enum Decision {
    Wait,
    Refuse(String),
    Admit,
}

pub(in crate::node) struct AdmissionTask {
    pub admission: Admission,
    pub broker: Arc<Broker>,
    pub applicant: Applicant,
    pub listeners: Vec<NamedListener>,
    pub store: Option<Arc<StoreCheck>>,
}

/// What the task keeps between its rounds.
struct Progress {
    decision: Decision,
    /// Starts the check of the store, which may write to it.
    start_store: Option<oneshot::Sender<()>>,
    store_deadline: Option<Instant>,
    applied: Values,
    logged: Vec<String>,
}

impl AdmissionTask {
    pub(in crate::node) async fn run(mut self) -> ! {
        // This must not wait for a quorum, because all nodes may have lost the store.
        if let Decision::Refuse(reason) = self.store_decision(None) {
            self.admission.refuse(reason);
        }
        self.admission.caught_up().await;
        self.recall_last_start();
        let (store, (start_store, started)) = (self.store.clone(), oneshot::channel());
        let verifying = async move {
            match store.zip(started.await.ok()) {
                Some((store, ())) => store.run().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            never = verifying => never,
            never = self.keep_reviewing(start_store) => never,
        }
    }

    fn recall_last_start(&mut self) {
        let (id, metadata) = (self.applicant.id, self.admission.node().metadata());
        let before = metadata.image.nodes.get(&id).map(|node| &node.registration);
        let has_run =
            before.is_some_and(|it| it.incarnation != 0 && it.directory == self.broker.log.identity());
        // A node from below feature level 3 has run without a declaration.
        self.applicant.is_established = has_run && !metadata.values.contains_key(&key_of(id));
        NamedListener::number(
            &mut self.listeners,
            &NamedListener::of_node(&metadata, id).unwrap_or_default(),
        );
    }

    async fn keep_reviewing(&mut self, start_store: oneshot::Sender<()>) -> ! {
        let (node, mut reviewed) = (self.admission.node().clone(), None);
        let (start_store, (applied, logged)) = (Some(start_store), Default::default());
        let mut progress =
            Progress { decision: Decision::Wait, start_store, store_deadline: None, applied, logged };
        let mut seen = BTreeSet::new();
        loop {
            // The failure of the last node with the old settings must not change those of a serving cluster.
            if progress.decision == Decision::Admit {
                seen.extend(
                    node.members().into_keys().filter(|id| self.admission.responds(*id) == Some(true)),
                );
            }
            let terms = match planted(Planted::NoTerms) {
                true => Terms::default(),
                false => Terms::read(&self.admission).without_absent(&self.admission, &seen),
            };
            let inputs = (terms, self.store_decision(progress.store_deadline));
            if reviewed.as_ref() != Some(&inputs) && self.round(&inputs.0, &inputs.1, &mut progress).await {
                reviewed = Some(inputs);
            }
            let is_min_isr_due = node.metadata().values.contains_key(terms::MIN_ISR_CHANGED);
            match progress.decision {
                Decision::Refuse(_) => self.admission.step_down().await,
                Decision::Admit if is_min_isr_due && node.controller() == Some(node.id()) => {
                    let _ =
                        self.broker.metadata.execute(ApplyMinIsr(self.broker.topics.current_policy())).await;
                }
                _ => {}
            }
            sleep(if progress.decision == Decision::Wait { POLL_WHILE_JOINING } else { POLL_EVERY }).await;
        }
    }

    fn store_decision(&self, deadline: Option<Instant>) -> Decision {
        let Some(store) = &self.store else { return Decision::Admit };
        let is_late = deadline.is_some_and(|deadline| Instant::now() >= deadline);
        let is_down = self.broker.history.as_ref().is_some_and(|it| it.tier().started_offline());
        match store.verdict() {
            Verdict::Verified | Verdict::Unused => Decision::Admit,
            Verdict::Pending(_) if store.is_calling_roll() => Decision::Wait,
            // The node writes nothing to the store meanwhile, and serves its local topics.
            Verdict::Pending(_) if store.is_known() && (is_late || is_down) => Decision::Admit,
            Verdict::Pending(_) if !is_late => Decision::Wait,
            Verdict::Pending(reason) | Verdict::Wrong(reason) => Decision::Refuse(reason),
        }
    }

    /// Reviews the node, commits the result and acts on it. Returns whether the commit has succeeded.
    async fn round(&mut self, terms: &Terms, of_store: &Decision, progress: &mut Progress) -> bool {
        let mut logged = self.applicant.keep_omitted(terms);
        let mut review = self.applicant.review(terms);
        let lacks_store = self.broker.topics.check_store().err().map(|error| error.to_string());
        let of_settings = match lacks_store.or(review.refusal.take()) {
            Some(reason) => Decision::Refuse(reason),
            None if review.agreed.is_empty() && terms.is_forming => Decision::Wait,
            None => Decision::Admit,
        };
        let mut decision = if of_settings == Decision::Admit { of_store } else { &of_settings }.clone();
        if let Decision::Refuse(reason) = &decision {
            let state = if progress.decision == Decision::Admit { "cannot use the store" } else { "refused" };
            review.notes.push(format!("{state}: {reason}"));
        }
        if progress.decision == Decision::Admit {
            decision = Decision::Admit;
        }
        let proposal = self.proposal(terms, &review, &of_settings, &decision);
        if !proposal.records.is_empty()
            && !planted(Planted::NoTerms)
            && !matches!(self.admission.commit(&proposal).await, Ok(true))
        {
            return false;
        }
        logged.append(&mut review.notes);
        for note in logged.iter().filter(|note| !progress.logged.contains(note)) {
            tracing::warn!("node {}: {note}", self.applicant.id);
        }
        if progress.applied != review.agreed {
            settings::apply(&self.broker, &review.agreed);
        }
        if let Some(start) = progress.start_store.take_if(|_| of_settings == Decision::Admit) {
            let _ = start.send(());
            (self.applicant.is_established, progress.store_deadline) =
                (true, Some(Instant::now() + STORE_TIMEOUT));
        }
        match &decision {
            Decision::Wait => {}
            Decision::Refuse(reason) => self.admission.refuse(reason.clone()),
            Decision::Admit => self.admission.admit(),
        }
        (progress.decision, progress.applied, progress.logged) = (decision, review.agreed, logged);
        true
    }

    /// The records that differ from the review, on the condition that what it has read is current.
    fn proposal(
        &self,
        terms: &Terms,
        review: &Review,
        of_settings: &Decision,
        decision: &Decision,
    ) -> Proposal {
        let (id, settings) = (self.applicant.id, self.applicant.settings.clone());
        let store = self.store.as_ref().filter(|_| !matches!(of_settings, Decision::Refuse(_)));
        let store = store.and_then(|it| it.url_checksum());
        let notes = format!("{}{id}", Admission::NOTES);
        let mut changes = vec![
            Change::put(key_of(id), &Declaration { settings, tolerated: review.tolerated.clone(), store }),
            if review.notes.is_empty() { Change::delete(notes) } else { Change::put(notes, &review.notes) },
        ];
        if *decision == Decision::Admit {
            changes.push(Change::put(format!("{}{id}", terms::LISTENERS), &self.listeners));
        }
        changes.extend(of_former_members(terms).map(Change::delete));
        let agreed = review.agreed.iter().map(|(name, value)| (format!("{}{name}", terms::SETTINGS), value));
        let changed = agreed.filter(|(key, value)| terms.get::<Value>(key).as_ref() != Some(*value));
        let changed = Vec::from_iter(changed.map(|(key, value)| Change::put(key, value)));
        let read = Vec::from_iter(terms.members.iter().filter(|_| !changed.is_empty()).map(|id| key_of(*id)));
        let defaults = terms.get::<Value>(terms::TOPIC_DEFAULTS).zip(review.agreed.get(TOPIC_DEFAULTS));
        if defaults.is_some_and(|(old, new)| old["min.insync.replicas"] != new["min.insync.replicas"]) {
            changes.push(Change::put(terms::MIN_ISR_CHANGED, &true));
        }
        changes.retain(|change| terms.records.get(&change.key) != change.value.as_ref());
        let mut proposal =
            Proposal::of_records(changes.into_iter().chain(changed).map(Record::from).collect());
        let keys = proposal.records.iter().map(|record| &record.key).chain(&read);
        proposal.expected = keys.map(|key| (key.clone(), terms.records.get(key).cloned())).collect();
        proposal
    }
}

fn of_former_members(terms: &Terms) -> impl Iterator<Item = &String> {
    terms.records.keys().filter(|key| {
        let id =
            [terms::NODES, terms::LISTENERS, Admission::NOTES].iter().find_map(|it| key.strip_prefix(it));
        id.and_then(|id| id.parse::<NodeId>().ok()).is_some_and(|id| !terms.members.contains(&id))
    })
}

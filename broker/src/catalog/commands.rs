//! The commands that change topics. With `only_check`, a command is validated and changes nothing.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thalweg_cluster::controller::Request;
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::Record;
use uuid::Uuid;

use crate::catalog::offsets_topic::OFFSETS_TOPIC;
use crate::catalog::placement::Placement;
use crate::catalog::{
    EPOCHS, KEYS, NewPartitions, PRODUCERS, Rejection, STORAGE, Scope, TopicError, TopicPolicy, TopicRecord,
};
use crate::metadata::{Change, Command, Draft, LOG_STARTS, terms};
use crate::refusal::Refusal;
use crate::settings::{Defaults, Edits, MODE, Settings, SettingsError, check_name};
use crate::topology::default_replication_factor;

pub(super) fn topic(draft: &mut Draft<'_>, name: &str) -> Result<TopicRecord, TopicError> {
    draft.get(&format!("{KEYS}{name}")).ok_or_else(|| TopicError::Unknown(name.to_owned()))
}

fn put_topic(draft: &mut Draft<'_>, name: &str, record: &TopicRecord) {
    draft.write(Change::put(format!("{KEYS}{name}"), record));
}

pub(super) fn defaults(draft: &mut Draft<'_>, policy: &TopicPolicy) -> Arc<Defaults> {
    let stored = |scope: Scope| draft.get(scope.key()).unwrap_or_default();
    Arc::new(Defaults {
        broker: stored(Scope::Broker),
        cluster: stored(Scope::Cluster),
        file: draft.get(terms::TOPIC_DEFAULTS).unwrap_or_else(|| policy.defaults.clone()),
    })
}

/// Drafts a topic's record with its new partitions, and returns their replication factor.
fn add_partitions(
    draft: &mut Draft<'_>,
    policy: &TopicPolicy,
    (name, topic): (&str, TopicRecord),
    new: &NewPartitions,
    only_check: bool,
) -> Result<usize, Rejection> {
    let partitions = policy.check_count(name, new.count, topic.partitions + 1)?;
    let first = draft.image.partitions.get(&PartitionKey::new(topic.id.as_u128(), 0));
    let wanted = new.replication_factor.or(first.map(|it| it.final_replicas().len()));
    let replication_factor = match wanted {
        // The store keeps these records, so the factor promises no copies: it only counts possible leaders.
        Some(wanted) if topic.settings.commits_to_store() && new.replicas.is_empty() => {
            default_replication_factor(draft.image, wanted)
        }
        Some(wanted) => wanted,
        None => default_replication_factor(draft.image, policy.replication_factor),
    };
    let added = (partitions - topic.partitions) as usize;
    let placement = Placement { topic: &topic, added, replicas: &new.replicas, replication_factor };
    placement.check(draft.image)?;
    if !only_check {
        placement.draft(draft);
        put_topic(draft, name, &TopicRecord { partitions, ..topic });
    }
    Ok(replication_factor)
}

#[derive(Serialize, Deserialize)]
pub(crate) struct CreateTopic {
    pub policy: TopicPolicy,
    pub name: String,
    pub id: Uuid,
    /// An error here counts only if the name is free: clients that create a topic at every start ignore
    /// nothing but TOPIC_ALREADY_EXISTS.
    pub wanted: Result<(Settings, NewPartitions), Refusal>,
    pub only_check: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Created {
    pub id: Uuid,
    pub settings: Settings,
    pub partitions: i32,
    pub replication_factor: usize,
}

impl Command for CreateTopic {
    const NAME: &'static str = "create-topic";
    type Output = Result<Created, Rejection>;

    fn validate(&self, draft: &mut Draft<'_>) -> Self::Output {
        let CreateTopic { policy, name, id, wanted, only_check } = self;
        check_name(name).map_err(TopicError::BadName)?;
        if name == OFFSETS_TOPIC || topic(draft, name).is_ok() {
            return Err(TopicError::Exists(name.clone()).into());
        }
        let (settings, new) = wanted.clone()?;
        let settings = policy.settings_of_new_topic(settings.with_defaults(&defaults(draft, policy)))?;
        let mut record = TopicRecord::new(*id, 0, &settings);
        record.named_by_id |= policy.names_by_id;
        let replication_factor = add_partitions(draft, policy, (name, record), &new, *only_check)?;
        Ok(Created { id: *id, settings, partitions: new.count, replication_factor })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct GrowTopic {
    pub policy: TopicPolicy,
    pub name: String,
    pub new: NewPartitions,
    pub only_check: bool,
}

impl Command for GrowTopic {
    const NAME: &'static str = "grow-topic";
    type Output = Result<(), Rejection>;

    fn validate(&self, draft: &mut Draft<'_>) -> Self::Output {
        let mut record = topic(draft, &self.name)?;
        record.settings = record.settings.with_defaults(&defaults(draft, &self.policy));
        add_partitions(draft, &self.policy, (&self.name, record), &self.new, self.only_check).map(drop)
    }
}

/// Deletes a topic by its id, so that a newer topic of the same name is spared.
#[derive(Serialize, Deserialize)]
pub(crate) struct DeleteTopic {
    pub name: String,
    pub id: Uuid,
}

impl Command for DeleteTopic {
    const NAME: &'static str = "delete-topic";
    type Output = Result<(), Rejection>;

    fn validate(&self, draft: &mut Draft<'_>) -> Self::Output {
        let DeleteTopic { name, id } = self;
        if topic(draft, name)?.id != *id {
            return Err(TopicError::Unknown(name.clone()).into());
        }
        draft.assign(Request::DeleteTopic(id.as_u128()));
        for prefix in [PRODUCERS, LOG_STARTS, EPOCHS, STORAGE] {
            draft.delete_all(format!("{prefix}{id}"));
        }
        draft.write(Change::delete(format!("{KEYS}{name}")));
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ConfigureTopic {
    pub policy: TopicPolicy,
    pub name: String,
    pub edits: Edits,
    pub only_check: bool,
    /// Whether every node can move partitions to another storage mode.
    #[serde(default)]
    pub may_change_mode: bool,
}

impl Command for ConfigureTopic {
    const NAME: &'static str = "configure-topic";
    type Output = Result<(), Rejection>;

    fn validate(&self, draft: &mut Draft<'_>) -> Self::Output {
        let (mut record, defaults) = (topic(draft, &self.name)?, defaults(draft, &self.policy));
        let before = record.settings.with_defaults(&defaults);
        let edited = self.edits.apply(&before)?;
        self.policy.check_settings(&edited)?;
        record.settings = edited.with_defaults(&defaults).replacing(&before)?;
        if record.created_as.is_some() {
            record.settings = record.settings.after_mode_change()?;
        }
        if record.settings.mode() != before.mode() {
            if !self.may_change_mode {
                let rule = "can change only in a running broker";
                return Err(SettingsError::new(MODE, record.settings.mode().name(), rule).into());
            }
            record.created_as.get_or_insert(before.mode());
        }
        if self.only_check {
            return Ok(());
        }
        if record.settings.min_isr() != before.min_isr() {
            draft.assign(Request::SetMinIsr(record.id.as_u128(), record.settings.min_isr()));
        }
        put_topic(draft, &self.name, &record);
        Ok(())
    }
}

/// The defaults of either scope apply on all nodes, because replicas must have the same settings.
#[derive(Serialize, Deserialize)]
pub(crate) struct ConfigureDefaults {
    pub policy: TopicPolicy,
    pub scope: Scope,
    pub edits: Edits,
    pub only_check: bool,
    /// Whether the rates set the throttle of reassignments, which a single broker does not have.
    #[serde(default)]
    pub is_cluster: bool,
}

impl Command for ConfigureDefaults {
    const NAME: &'static str = "configure-defaults";
    type Output = Result<(), Rejection>;

    fn validate(&self, draft: &mut Draft<'_>) -> Self::Output {
        // Kafka has this code for every invalid broker setting.
        let invalid = |error: SettingsError| Refusal::invalid(error.to_string());
        let mut defaults = defaults(draft, &self.policy);
        let before = Settings::default().with_defaults(&defaults);
        let throttle_before = defaults.throttle();
        let layer = self.scope.layer(Arc::make_mut(&mut defaults));
        let edited = self.edits.apply_to_broker(layer).map_err(invalid)?;
        // A change reconfigures every partition, and Kafka's tools repeat theirs for each broker.
        let change = (edited != *layer).then(|| self.scope.change(&edited));
        *layer = edited;
        self.policy.check_settings(layer).map_err(invalid)?;
        let after = Settings::default().with_defaults(&defaults);
        after.check_together().map_err(invalid)?;
        if self.only_check {
            return Ok(());
        }
        if after.min_isr() != before.min_isr() {
            set_min_isrs(draft, &defaults);
        }
        // `thalweg cluster` sets the same throttle, and other edits must leave that in force.
        if self.is_cluster && (self.edits.sets_throttle() || defaults.throttle() != throttle_before) {
            draft.write(Record::throttle(defaults.throttle()).into());
        }
        if let Some(change) = change {
            draft.write(change);
        }
        Ok(())
    }
}

fn set_min_isrs(draft: &mut Draft<'_>, defaults: &Arc<Defaults>) {
    for name in draft.names(KEYS) {
        let Ok(TopicRecord { id, settings, .. }) = topic(draft, name) else { continue };
        draft.assign(Request::SetMinIsr(id.as_u128(), settings.with_defaults(defaults).min_isr()));
    }
}

/// Gives existing topics the `min.insync.replicas` that all nodes now have in their configuration.
#[derive(Serialize, Deserialize)]
pub(crate) struct ApplyMinIsr(pub TopicPolicy);

impl Command for ApplyMinIsr {
    const NAME: &'static str = "apply-min-isr";
    type Output = ();

    fn validate(&self, draft: &mut Draft<'_>) {
        let defaults = defaults(draft, &self.0);
        set_min_isrs(draft, &defaults);
        draft.write(Change::delete(terms::MIN_ISR_CHANGED));
    }
}

//! Changes topics, by executing commands.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use tokio::time::timeout;
use uuid::Uuid;

use crate::catalog::commands::{
    ConfigureDefaults, ConfigureTopic, CreateTopic, Created, DeleteTopic, GrowTopic,
};
use crate::catalog::modes::STORE_TIMEOUT;
use crate::catalog::room::Claim;
use crate::catalog::{Catalog, NewPartitions, Rejection, Scope, Topic, TopicError, TopicPolicy};
use crate::refusal::Refusal;
use crate::settings::{Edits, Settings};

impl Catalog {
    pub(crate) async fn create_topic(
        &self,
        name: &str,
        wanted: Result<(Settings, NewPartitions), Refusal>,
        only_check: bool,
    ) -> Result<Created, Rejection> {
        let (policy, id) = (self.current_policy(), Uuid::new_v4());
        // A topic that exists gets no partitions, and the command reports that.
        let new = wanted.as_ref().ok().filter(|_| self.topic(name).is_none());
        let (wanted, _claim) = match new.map(|(_, new)| self.claim(&policy, name, new)).transpose() {
            Ok(claim) => (wanted, claim),
            Err(refusal) => (Err(refusal), None),
        };
        let created =
            self.journal.execute(CreateTopic { policy, name: name.into(), id, wanted, only_check }).await??;
        if !only_check {
            self.opened(name).await?;
        }
        Ok(created)
    }

    pub(crate) async fn grow_topic(
        &self,
        name: &str,
        new: NewPartitions,
        only_check: bool,
    ) -> Result<(), Rejection> {
        let policy = self.current_policy();
        let _claim = self.topic(name).map(|_| self.claim(&policy, name, &new)).transpose()?;
        self.journal.execute(GrowTopic { policy, name: name.into(), new, only_check }).await??;
        if only_check { Ok(()) } else { self.opened(name).await }
    }

    /// An invalid count claims nothing, because the command has a better error for it.
    fn claim(&self, policy: &TopicPolicy, name: &str, new: &NewPartitions) -> Result<Arc<Claim>, Refusal> {
        self.room.claim(&self.registry, name, policy.check_count(name, new.count, 1).unwrap_or(0) as usize)
    }

    pub(crate) async fn delete_topic(&self, topic: &Topic) -> Result<(), Rejection> {
        self.journal.execute(DeleteTopic { name: topic.name.to_string(), id: topic.id }).await?
    }

    pub(crate) async fn configure_topic(
        &self,
        name: &str,
        edits: Edits,
        only_check: bool,
    ) -> Result<(), Rejection> {
        let policy = self.current_policy();
        let may_change_mode = self.local.get().is_none_or(|local| local.reconciler.modes.is_some());
        self.journal
            .execute(ConfigureTopic { policy, name: name.into(), edits, only_check, may_change_mode })
            .await?
    }

    pub(crate) async fn configure_defaults(
        &self,
        scope: Scope,
        edits: Edits,
        only_check: bool,
    ) -> Result<(), Rejection> {
        let (policy, is_cluster) = (self.current_policy(), self.local.get().is_none());
        self.journal.execute(ConfigureDefaults { policy, scope, edits, only_check, is_cluster }).await?
    }

    /// Waits until a single broker has opened the partitions of a hybrid or diskless topic.
    async fn opened(&self, name: &str) -> Result<(), Rejection> {
        let modes = self.local.get().and_then(|local| local.reconciler.modes.as_ref());
        let Some((modes, topic)) = modes.zip(self.topic(name)) else { return Ok(()) };
        let why = "the object store does not respond; the topic exists, and is available when it does";
        let tiering = self.local.get().and_then(|local| local.reconciler.tiering.get());
        let opening = timeout(STORE_TIMEOUT, async {
            // Upload the topic's record now, together with all other pending records.
            if let Some(tiering) = tiering.filter(|_| topic.settings.commits_to_store()) {
                let _ = tiering.flush().await;
            }
            modes.opened(&topic).await;
        });
        opening.await.map_err(|_| Refusal::new(ResponseError::RequestTimedOut, why).into())
    }

    /// Creates a topic atomically, with all of its partitions.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn create(
        &self,
        name: &str,
        partitions: i32,
        settings: Settings,
    ) -> Result<Arc<Topic>, TopicError> {
        if settings.commits_to_store()
            && self.local.get().is_some_and(|local| local.reconciler.modes.is_none())
        {
            return Err(TopicError::NoStore(name.to_owned()));
        }
        let creating = self.create_topic(name, Ok((settings, NewPartitions::up_to(partitions))), false);
        let created = creating.await.map_err(|it| it.into_error(name))?;
        self.topic_by_id(created.id).ok_or_else(|| TopicError::Unknown(name.to_owned()))
    }
}

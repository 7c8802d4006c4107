//! Changes topics, by executing commands.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use tokio::time::timeout;
use uuid::Uuid;

use crate::catalog::commands::{
    ConfigureDefaults, ConfigureTopic, CreateTopic, Created, DeleteTopic, GrowTopic,
};
use crate::catalog::modes::STORE_TIMEOUT;
use crate::catalog::{Catalog, NewPartitions, Rejection, Scope, Topic, TopicError};
use crate::metadata::CommitError;
use crate::refusal::Refusal;
use crate::settings::{Edits, Settings, SettingsError};

impl Catalog {
    pub(crate) async fn create_topic(
        &self,
        name: &str,
        wanted: Result<(Settings, NewPartitions), Refusal>,
        only_check: bool,
    ) -> Result<Created, Rejection> {
        let (policy, id) = (self.current_policy(), Uuid::new_v4());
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
        self.journal.execute(GrowTopic { policy, name: name.into(), new, only_check }).await??;
        if only_check { Ok(()) } else { self.opened(name).await }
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
        let may_change_mode =
            self.local.get().map_or(self.journal.takes_commands(), |local| local.reconciler.modes.is_some());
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

    /// A topic as it is after all changes that have been committed.
    async fn current(&self, name: &str) -> Result<Arc<Topic>, TopicError> {
        self.journal.sync().await.map_err(CommitError::into_released)?;
        self.topic(name).ok_or_else(|| TopicError::Unknown(name.to_owned()))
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

    /// Gives a topic more partitions, `wanted` in all.
    ///
    /// # Errors
    /// [`TopicError`], for example if `wanted` is less than the current count.
    pub async fn grow(&self, name: &str, wanted: i32, only_check: bool) -> Result<(), TopicError> {
        self.grow_topic(name, NewPartitions::up_to(wanted), only_check)
            .await
            .map_err(|it| it.into_error(name))
    }

    /// Deletes a topic with its records.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn delete(&self, name: &str) -> Result<(), TopicError> {
        let topic = self.current(name).await?;
        self.delete_topic(&topic).await.map_err(|it| it.into_error(name))
    }

    /// Changes a topic's settings as `change` says; `only_check` changes nothing.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn configure(
        &self,
        name: &str,
        only_check: bool,
        change: impl FnOnce(&Settings) -> Result<Settings, SettingsError>,
    ) -> Result<(), TopicError> {
        let _one_at_a_time = self.configuring.lock().await;
        let topic = self.current(name).await?;
        let edits = Edits::between(&topic.settings, &change(&topic.settings)?);
        self.configure_topic(name, edits, only_check).await.map_err(|it| it.into_error(name))
    }
}

//! ConsumerGroupHeartbeat, versions 0 and 1.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use crate::groups::Groups;
use crate::groups::consumer::{
    Assignor, Heartbeat, LEAVE_STATIC, Matches, PARTITIONS_MAX, Partitions, Pattern, Rejection, Reply,
    by_topic,
};
use crate::groups::entry::Kept;
use crate::groups::table::durable;
use crate::security::{Access, Operation, Resource};
use crate::session::Session;

/// Longest member id, instance id and rack, bytes.
const NAME_BYTES_MAX: usize = 249;
/// The heartbeat interval of a member that waits for partitions, so that they are not idle for long.
const WAITING_INTERVAL_MS: u32 = 250;
/// The clients' default for `max.poll.interval.ms`.
const REBALANCE_TIMEOUT_MS: u64 = 300_000;

impl Groups {
    /// A member joins, reconciles or leaves. The response waits until what it tells is durable.
    pub(crate) async fn consumer_group_heartbeat(
        &self,
        session: &Session,
        access: &Access,
        version: i16,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> ConsumerGroupHeartbeatResponse {
        let response = ConsumerGroupHeartbeatResponse::default();
        let (member_id, reply) = match self.apply_heartbeat(session, access, version, request).await {
            Ok(accepted) => accepted,
            Err(Rejection { error, message }) => {
                let message = message.map(StrBytes::from_string);
                return response.with_error_code(error.code()).with_error_message(message);
            }
        };
        let longest_ms = if reply.is_waiting { WAITING_INTERVAL_MS } else { u32::MAX };
        let interval_ms = self.consumer_config().heartbeat_interval_ms.min(longest_ms);
        response
            .with_member_id(Some(StrBytes::from_string(member_id)))
            .with_member_epoch(reply.epoch)
            .with_heartbeat_interval_ms(interval_ms.cast_signed())
            .with_assignment(reply.assignment.as_ref().map(assignment))
    }

    async fn apply_heartbeat(
        &self,
        session: &Session,
        access: &Access,
        version: i16,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> Result<(String, Reply), Rejection> {
        let group = &request.group_id;
        self.allowed(access, Operation::Read, group)?;
        let mut names = request.subscribed_topic_names.iter().flatten();
        if !names.all(|topic| access.allows(Operation::Describe, Resource::Topic(topic))) {
            return Err(ResponseError::TopicAuthorizationFailed.into());
        }
        validate(version, request).map_err(|it| Rejection::new(ResponseError::InvalidRequest, it))?;
        let mut heartbeat = read(session, request)?;
        heartbeat.session_timeout_ms = self.consumer_config().session_timeout_ms.into();
        if let Some(pattern) = self.pattern_to_resolve(group, &heartbeat) {
            let pattern = Pattern { principal: session.principal.0.to_string(), ..pattern };
            heartbeat.matches = Some(self.resolve(access, pattern.clone()).await?);
            heartbeat.pattern = Some(Some(pattern));
        }
        let (member_id, joins) = (heartbeat.member_id.clone(), heartbeat.epoch == 0);
        let apply = |kept: &mut Kept, now_ms| {
            let reply = kept.group.consumer_heartbeat(now_ms, self.shared.topics(), heartbeat);
            reply.map(|reply| (reply, kept.flush_members()))
        };
        let applied = match joins {
            true => Some(self.shared.visit_or_make(group, apply)?),
            false => self.shared.visit(group, apply),
        };
        // The group may have been unloaded since the check above, and its member must not give up.
        let missing = || self.shared.check_coordinator(group).err().unwrap_or(ResponseError::UnknownMemberId);
        let (reply, writing) = applied.ok_or_else(missing)??;
        if let Some(writing) = writing {
            durable(writing).await.map_err(|_| self.shared.why_dropped(group))?;
        }
        Ok((member_id, reply))
    }

    /// The member's pattern, unless the group has current matches for it.
    fn pattern_to_resolve(&self, group: &str, heartbeat: &Heartbeat) -> Option<Pattern> {
        let entry = self.shared.find(group);
        let kept = entry.as_ref().map(|entry| entry.lock());
        let group = kept.as_ref().and_then(|kept| kept.group.consumer());
        let pattern = match &heartbeat.pattern {
            _ if heartbeat.epoch < 0 => None,
            None if heartbeat.epoch > 0 => group?.pattern_of(&heartbeat.member_id),
            given => given.as_ref()?.as_ref(),
        }?;
        // A member's session must not expire behind other clients' expressions, so older matches will do.
        let is_busy = heartbeat.epoch > 0 && self.shared.resolvers.available_permits() == 0;
        let is_current =
            |it: &Matches| is_busy || it.is_current(self.shared.topics(), self.shared.clock.now_ms());
        (!group.and_then(|group| group.matches(pattern)).is_some_and(is_current)).then(|| pattern.clone())
    }

    /// Matches on a blocking thread, so that a costly expression does not delay other clients.
    async fn resolve(&self, access: &Access, pattern: Pattern) -> Result<Matches, Rejection> {
        let (shared, access) = (self.shared.clone(), access.clone());
        let permit = shared.resolvers.clone().acquire_owned().await;
        let resolving = thalweg_remote::internal::threads::spawn_blocking(move || {
            let _permit = permit;
            let is_visible = |topic: &str| access.would_allow(Operation::Describe, Resource::Topic(topic));
            pattern.resolve(shared.clock.now_ms(), shared.topics(), is_visible)
        });
        resolving.await.map_err(|_| ResponseError::CoordinatorNotAvailable)?
    }
}

fn validate(version: i16, request: &ConsumerGroupHeartbeatRequest) -> Result<(), &'static str> {
    let (epoch, joins) = (request.member_epoch, request.member_epoch == 0);
    let is_bad = |name: &StrBytes| name.trim().is_empty() || name.len() > NAME_BYTES_MAX;
    // In version 0 the coordinator chooses the id.
    let gets_id = version == 0 && joins && request.member_id.is_empty();
    let subscribes = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    let owned = request.topic_partitions.as_deref();
    let owned_count: usize = owned.into_iter().flatten().map(|topic| topic.partitions.len()).sum();
    let faults = [
        (request.group_id.trim().is_empty(), "the group id is empty"),
        (!gets_id && is_bad(&request.member_id), "the member id must have 1 to 249 bytes"),
        (request.instance_id.as_ref().is_some_and(is_bad), "the instance id must have 1 to 249 bytes"),
        (request.rack_id.as_ref().is_some_and(is_bad), "the rack id must have 1 to 249 bytes"),
        (epoch < LEAVE_STATIC, "the member epoch is less than -2"),
        (epoch == LEAVE_STATIC && request.instance_id.is_none(), "epoch -2 requires an instance id"),
        (joins && !subscribes, "a joining member must send topic names or a regular expression"),
        (joins && owned.is_some_and(|it| !it.is_empty()), "a joining member must send no owned partitions"),
        (owned_count > PARTITIONS_MAX, "the member claims more partitions than a group may have"),
    ];
    faults.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, message)| Err(message))
}

fn read(session: &Session, request: &ConsumerGroupHeartbeatRequest) -> Result<Heartbeat, Rejection> {
    let unsupported = || {
        let message = "group.remote.assignor must be uniform or range";
        Rejection::new(ResponseError::UnsupportedAssignor, message)
    };
    let assignor = request.server_assignor.as_ref().map(|it| Assignor::from_name(it).ok_or_else(unsupported));
    let pattern = |regex: &StrBytes| {
        let principal = session.principal.0.to_string();
        (!regex.is_empty()).then(|| Pattern { regex: regex.to_string(), principal })
    };
    let names = request.subscribed_topic_names.as_ref();
    let owned = request.topic_partitions.as_ref().map(|topics| {
        topics.iter().flat_map(|it| it.partitions.iter().map(|index| (it.topic_id, *index))).collect()
    });
    // librdkafka leaves both out if it subscribes again just after it has left.
    let joins = request.member_epoch == 0;
    let owned = owned.or_else(|| joins.then(Default::default));
    let rebalance_timeout_ms = u64::try_from(request.rebalance_timeout_ms).ok();
    let rebalance_timeout_ms = rebalance_timeout_ms.or(joins.then_some(REBALANCE_TIMEOUT_MS));
    Ok(Heartbeat {
        member_id: match request.member_id.as_str() {
            "" => Uuid::new_v4().to_string(),
            id => id.to_owned(),
        },
        epoch: request.member_epoch,
        instance: request.instance_id.as_deref().map(str::to_owned),
        rack: request.rack_id.as_deref().map(str::to_owned),
        client_id: session.client_id.to_string(),
        client_host: format!("/{}", session.peer.ip().to_canonical()),
        rebalance_timeout_ms,
        topics: names.map(|names| names.iter().map(|name| name.to_string()).collect::<BTreeSet<_>>()),
        pattern: request.subscribed_topic_regex.as_ref().map(pattern),
        assignor: assignor.transpose()?,
        owned,
        ..Heartbeat::default()
    })
}

fn assignment(partitions: &Partitions) -> Assignment {
    let topic = |(id, indexes)| TopicPartitions::default().with_topic_id(id).with_partitions(indexes);
    Assignment::default().with_topic_partitions(by_topic(partitions).into_iter().map(topic).collect())
}

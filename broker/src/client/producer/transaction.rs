//! A producer's id, and its transactions (KIP-98).
//!
//! These are the requests from before KIP-890, which every broker has. All transactions of an epoch look
//! alike there, so a request that arrives late could join the next one. Therefore no request is repeated
//! unless the broker has declined it: after any error, the caller takes a new epoch.

use std::time::Duration;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, GroupId, InitProducerIdRequest,
    ProducerId, TransactionalId, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::Request;
use tokio::time::{Instant, sleep};

use super::queue::Queue;
use super::{Identity, Producer};
use crate::client::topic::refused;
use crate::client::{ClientError, To};

const VERSION_MAX: i16 = 3;
/// The shortest transaction timeout that is of use, and the default of Kafka's clients.
const TIMEOUT: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// The pause while the previous transaction ends is half the time so far, within these bounds.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(100));

impl Producer {
    /// Gets a producer id, with which each record is stored once and in order. Drops what is queued.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn make_idempotent(&mut self) -> Result<(), ClientError> {
        while let Err(error) = self.initialize(None, TIMEOUT.1).await {
            self.topic.recover(error).await?;
        }
        self.topic.note_success();
        Ok(())
    }

    /// Takes a new epoch of a transactional id, which fences its other producers and ends their transaction.
    /// Drops what is queued. The producer makes no more retries: call this again after an error.
    ///
    /// Returns the time after which the broker aborts a transaction. A broker does not say how long it
    /// allows, so the producer halves its request until the broker accepts it.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn make_transactional(&mut self, id: &str) -> Result<Duration, ClientError> {
        self.topic.retry_for = Duration::ZERO;
        let coordinator = self.topic.cluster.transaction_coordinator(id).await?;
        let (id, mut timeout) = (TransactionalId(id.to_owned().into()), TIMEOUT.1);
        loop {
            let done = self.initialize(Some((id.clone(), coordinator)), timeout).await;
            let code = done.as_ref().err().and_then(ClientError::code);
            if code != Some(ResponseError::InvalidTransactionTimeout) || timeout == TIMEOUT.0 {
                return done.map(|()| timeout);
            }
            timeout = Duration::from_secs(timeout.as_secs() / 2).max(TIMEOUT.0);
        }
    }

    async fn initialize(
        &mut self,
        transactional: Option<(TransactionalId, i32)>,
        timeout: Duration,
    ) -> Result<(), ClientError> {
        self.queues.fill_with(Queue::default);
        (self.identity, self.failure, self.queued_bytes) = (None, None, 0);
        self.in_flight.clear();
        self.deliveries.clear();
        self.rewind();
        let request = InitProducerIdRequest::default()
            .with_transactional_id(transactional.as_ref().map(|(id, _)| id.clone()))
            .with_transaction_timeout_ms(timeout.as_millis() as i32);
        let to = transactional.as_ref().map_or(To::Any, |(_, coordinator)| To::Node(*coordinator));
        let response = self.call(to, &request, "cannot get a producer id", |it| it.error_code).await?;
        self.identity =
            Some(Identity { producer: (response.producer_id.0, response.producer_epoch), transactional });
        Ok(())
    }

    /// Adds a partition to the transaction. It must precede the delivery of the partition's records.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn add_to_transaction(&mut self, partition: i32) -> Result<(), ClientError> {
        let (id, producer, epoch, coordinator) = self.transactional()?;
        // The partition may have forgotten the producer since its last transaction.
        if let Some(queue) = self.queues.get_mut(partition as usize) {
            queue.may_pipeline = false;
        }
        let topic = AddPartitionsToTxnTopic::default().with_name(self.topic.name.clone());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(id)
            .with_v3_and_below_producer_id(producer)
            .with_v3_and_below_producer_epoch(epoch)
            .with_v3_and_below_topics(vec![topic.with_partitions(vec![partition])]);
        let adding = self.call(coordinator, &request, "cannot begin a transaction", |response| {
            let topics = response.results_by_topic_v3_and_below.iter();
            first_code(topics.flat_map(|topic| &topic.results_by_partition).map(|it| it.partition_error_code))
        });
        adding.await.map(drop)
    }

    /// Adds to the transaction a commit of `group` for a partition of this topic, with its leader epoch.
    /// The producer must be idle.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn add_offset(
        &mut self,
        group: &str,
        partition: i32,
        offset: i64,
        metadata: String,
    ) -> Result<(), ClientError> {
        let (id, producer, epoch, coordinator) = self.transactional()?;
        let (group_id, what) =
            (GroupId(group.to_owned().into()), format!("cannot commit for group {group:?}"));
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(id.clone())
            .with_producer_id(producer)
            .with_producer_epoch(epoch)
            .with_group_id(group_id.clone());
        self.call(coordinator, &request, &what, |it| it.error_code).await?;
        let partition = TxnOffsetCommitRequestPartition::default()
            .with_partition_index(partition)
            .with_committed_offset(offset)
            .with_committed_leader_epoch(self.topic.leader_epoch(partition))
            .with_committed_metadata(Some(metadata.into()));
        let topic = TxnOffsetCommitRequestTopic::default().with_name(self.topic.name.clone());
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(id)
            .with_producer_id(producer)
            .with_producer_epoch(epoch)
            .with_group_id(group_id)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let committing = self.call(To::Coordinator(group), &request, &what, |response| {
            first_code(response.topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code))
        });
        committing.await.map(drop)
    }

    /// Commits or aborts the transaction. The producer must be idle.
    ///
    /// # Errors
    /// [`ClientError`]. The transaction may have ended all the same.
    pub async fn end_transaction(&mut self, commit: bool) -> Result<(), ClientError> {
        let (id, producer, epoch, coordinator) = self.transactional()?;
        let request = EndTxnRequest::default()
            .with_transactional_id(id)
            .with_producer_id(producer)
            .with_producer_epoch(epoch)
            .with_committed(commit);
        self.call(coordinator, &request, "cannot end the transaction", |it| it.error_code).await.map(drop)
    }

    fn transactional(&self) -> Result<(TransactionalId, ProducerId, i16, To<'static>), ClientError> {
        match &self.identity {
            Some(Identity { producer: (producer, epoch), transactional: Some((id, coordinator)) }) => {
                Ok((id.clone(), ProducerId(*producer), *epoch, To::Node(*coordinator)))
            }
            _ => {
                Err(refused("the producer is not transactional".into(), ResponseError::InvalidTxnState, None))
            }
        }
    }

    /// Sends a request, again while the previous transaction is still ending.
    async fn call<R: Request>(
        &mut self,
        to: To<'_>,
        request: &R,
        what: &str,
        code: fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        let start = Instant::now();
        loop {
            let response = self.topic.cluster.connection(to).await?.call_up_to(request, VERSION_MAX).await?;
            let (code, waited) = (code(&response), start.elapsed());
            if code != ResponseError::ConcurrentTransactions.code()
                || waited > self.topic.cluster.request_timeout()
            {
                return ClientError::check(code, None, || what.to_owned()).map(|()| response);
            }
            sleep((waited / 2).clamp(BACKOFF.0, BACKOFF.1)).await;
        }
    }
}

/// The result for the one partition of a request.
fn first_code(mut codes: impl Iterator<Item = i16>) -> i16 {
    codes.next().unwrap_or(ResponseError::UnknownServerError.code())
}

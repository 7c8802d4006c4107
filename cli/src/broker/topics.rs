//! Which topics there are.

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{MetadataRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use thalweg_broker::client::{Cluster, To};

use crate::broker::Checked;

/// The topics of these names, which must exist, or all.
pub(crate) async fn topics(
    cluster: &mut Cluster,
    names: Option<&[String]>,
) -> anyhow::Result<Vec<MetadataResponseTopic>> {
    let topic = |name: &String| {
        MetadataRequestTopic::default().with_name(Some(TopicName(StrBytes::from_string(name.clone()))))
    };
    let request = MetadataRequest::default()
        .with_topics(names.map(|names| names.iter().map(topic).collect()))
        .with_allow_auto_topic_creation(false);
    let mut found = cluster.metadata(To::Any, &request).await?.topics;
    for topic in &found {
        let name = topic.name.as_ref().map(|name| name.to_string()).unwrap_or_default();
        Checked(topic.error_code, None).or_say(|| format!("topic {name:?}"))?;
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    found.iter_mut().for_each(|topic| topic.partitions.sort_by_key(|partition| partition.partition_index));
    Ok(found)
}

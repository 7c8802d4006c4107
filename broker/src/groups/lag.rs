//! Consumer lag, as the commands, the metrics and the status page count it.
//!
//! A group's lag is the sum over all partitions of its topics. Those are the topics in which it has committed
//! an offset, or of which a member has been assigned a partition. A forwarder's group has no lag.

use std::ops::Range;

/// The offsets of a partition that a group can still read. `log` runs from the log start offset to the high
/// watermark.
///
/// Without a committed offset, that is the whole log. Records that retention has deleted do not count.
#[must_use]
pub fn lag(committed: Option<i64>, log: Range<i64>) -> u64 {
    let next = committed.map_or(log.start, |offset| offset.max(log.start));
    // An offset can be past the end, for example after an unclean election.
    u64::try_from(log.end.saturating_sub(next)).unwrap_or(0)
}

/// Whether the commits with this metadata are those of `thalweg log forward`. Its group keeps a position in
/// another log, and reads nothing from the topic.
pub fn is_forwarder<'a>(metadata: impl IntoIterator<Item = &'a str>) -> bool {
    let mut all = metadata.into_iter().peekable();
    all.peek().is_some() && all.all(|it| it.starts_with(r#"{"log":""#) && it.contains(r#","next":"#))
}

#[test]
fn a_group_with_any_other_commit_is_no_forwarder() {
    let position = r#"{"log":"ab","partition":3,"next":1,"last":null}"#;
    assert!(is_forwarder([position]));
    assert!(!is_forwarder([]) && !is_forwarder([position, ""]) && !is_forwarder([r#"{"log":"ab"}"#]));
}

#[test]
fn lag_is_what_a_group_can_still_read() {
    for (committed, want) in [(Some(70), 30), (None, 60), (Some(10), 60), (Some(100), 0), (Some(500), 0)] {
        assert_eq!(lag(committed, 40..100), want, "{committed:?}");
    }
}

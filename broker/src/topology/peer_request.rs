//! The kinds of request that one broker sends to another. Source: `docs/internals/format.md`.

/// The first byte of a request to another broker. Requests about transactions have no tag: they are JSON
/// objects, so no tag may be `{`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum PeerRequest {
    /// A follower fetches a part of its leader's producer snapshot.
    ProducerSnapshot = 0,
    /// The dashboard collects another node's state.
    Report = 1,
    /// A node has the controller commit to a remote manifest.
    ManifestCommit = 2,
    /// A node verifies that it uses the same object store as its peer.
    StoreCheck = 3,
    /// A leader sends its log start offsets to a follower.
    LogStarts = 8,
    /// The receiver discards the replicas that it has set aside. The tag is the whole request and response.
    DiscardSetAside = 9,
    /// A leader prepares a planned change of leader.
    Handover = 10,
    /// One step of a cluster's backup.
    BackupStep = b'B',
}

impl PeerRequest {
    /// None if the request starts with no known tag.
    pub(crate) fn of(request: &[u8]) -> Option<PeerRequest> {
        use PeerRequest::*;
        [
            ProducerSnapshot,
            Report,
            ManifestCommit,
            StoreCheck,
            LogStarts,
            DiscardSetAside,
            Handover,
            BackupStep,
        ]
        .into_iter()
        .find(|kind| request.starts_with(&kind.tag()))
    }

    pub(crate) fn tag(self) -> [u8; 1] {
        [self as u8]
    }
}

#[test]
fn the_tags_are_stable() {
    use PeerRequest::*;
    let known = (0..=u8::MAX).filter_map(|tag| Some((tag, PeerRequest::of(&[tag, b'{'])?)));
    let (tags, kinds): (Vec<_>, Vec<_>) = known.unzip();
    assert_eq!(tags, [0, 1, 2, 3, 8, 9, 10, 66]);
    assert_eq!(
        kinds,
        [
            ProducerSnapshot,
            Report,
            ManifestCommit,
            StoreCheck,
            LogStarts,
            DiscardSetAside,
            Handover,
            BackupStep
        ]
    );
    assert_eq!(PeerRequest::of(&[]), None);
}

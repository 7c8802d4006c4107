//! The messages with which a node has another one commit its proposals.
//!
//! Source: `docs/internals/format.md`, "Forwarded commits".

use bytes::Bytes;
use thalweg::Offset;
use thalweg::internal::wire::Malformed;

use super::codec::{Decoder, Encoder};
use super::proposal::Proposal;

/// A version's number and checksum, which identify it among those of all manifests.
pub(crate) type Head = (u64, u32);

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Request {
    /// The owner of the manifest.
    pub owner: u128,
    /// The latest version that the sender knows.
    pub head: Head,
    pub proposals: Vec<Proposal>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Response {
    /// A version that includes the outcome.
    pub head: Head,
    /// For each proposal that was committed, the epoch after it.
    pub verdicts: Vec<Option<u32>>,
}

impl Request {
    pub(crate) fn encode(owner: u128, head: Head, proposals: &[Proposal]) -> Bytes {
        let mut out = Encoder::default();
        [owner as u64, (owner >> 64) as u64, head.0].into_iter().for_each(|number| out.number(number));
        out.crc(head.1);
        out.list(proposals.iter(), |out, proposal| {
            out.number(proposal.takes_epoch);
            out.list(proposal.seen.values(), Encoder::partition);
            out.list(proposal.replaced.iter(), |out, (partition, file, end)| {
                out.partition_number(*partition);
                out.file(*file);
                out.number(end.0);
            });
            out.list(proposal.ops.iter(), Encoder::op);
        });
        out.out.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Request, Malformed> {
        let replaced = |it: &mut Decoder<'_>| Ok((it.partition_number()?, it.file()?, Offset(it.number()?)));
        let proposal = |it: &mut Decoder<'_>| {
            Ok(Proposal {
                takes_epoch: it.flag()?,
                seen: it.list(Decoder::partition)?.into_iter().map(|meta| (meta.number, meta)).collect(),
                replaced: it.list(replaced)?.into_iter().collect(),
                ops: it.list(Decoder::op)?,
            })
        };
        Decoder::all(bytes, |it| {
            let owner = u128::from(it.number()?) | u128::from(it.number()?) << 64;
            Ok(Request { owner, head: (it.number()?, it.crc()?), proposals: it.list(proposal)? })
        })
    }
}

impl Response {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Encoder::default();
        out.number(self.head.0);
        out.crc(self.head.1);
        out.list(self.verdicts.iter(), |out, verdict| out.number(verdict.unwrap_or(0)));
        out.out.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Response, Malformed> {
        let verdict = |it: &mut Decoder<'_>| Ok(Some(it.small()?).filter(|epoch| *epoch > 0));
        Decoder::all(bytes, |it| {
            Ok(Response { head: (it.number()?, it.crc()?), verdicts: it.list(verdict)? })
        })
    }
}

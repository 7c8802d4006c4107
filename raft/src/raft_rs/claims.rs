//! Carries the [identity](crate::identity) of a group in the messages of raft-rs.
//!
//! Messages go one way, so nodes cannot negotiate a format. A claim therefore travels in a field that raft-rs
//! ignores in that kind of message, and releases before 0.2.0 pass over it.

use raft::eraftpb::Message;
use raft::eraftpb::MessageType::{
    MsgAppend, MsgAppendResponse, MsgHeartbeat, MsgHeartbeatResponse, MsgRequestPreVote,
    MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse, MsgSnapshot,
};
use raft::{Raft, StateRole};

use crate::Result;
use crate::identity::{Claim, Identity, Sender};
use crate::raft_rs::store::Store;

pub(super) fn attach(identity: &Identity, message: &mut Message) {
    let number = identity.claim().to_number();
    match message.msg_type {
        MsgAppendResponse => message.priority = number.cast_signed(),
        _ => message.reject_hint = number,
    }
}

fn detach(message: &mut Message) -> Claim {
    Claim::from_number(match message.msg_type {
        MsgAppendResponse => std::mem::take(&mut message.priority).cast_unsigned(),
        _ => std::mem::take(&mut message.reject_hint),
    })
}

/// Acts on the claim of a message for this node. Returns whether raft-rs may see the message.
pub(super) fn receive(identity: &Identity, raft: &Raft<Store>, message: &mut Message) -> Result<bool> {
    let claim = detach(message);
    if identity.check(claim)? == Sender::Founding {
        // A late founder of this group may vote, and must be able to make its higher term known.
        return Ok(match message.msg_type {
            MsgRequestVoteResponse | MsgRequestPreVoteResponse => {
                matches!(raft.state, StateRole::Candidate | StateRole::PreCandidate)
            }
            MsgAppendResponse => message.term > raft.term,
            // Without these settings, it does not respond to a leader of a lower term.
            MsgRequestVote => !raft.pre_vote && !raft.check_quorum,
            _ => false,
        });
    }
    match message.msg_type {
        MsgAppend | MsgHeartbeat | MsgSnapshot => identity.follow(claim, message.term)?,
        MsgHeartbeatResponse if raft.state == StateRole::Leader && message.term == raft.term => {
            identity.followed_by(message.from, claim, raft.term);
        }
        // raft-rs also learns the commit index from these. That must not settle an outdated identity.
        MsgRequestVote | MsgRequestPreVote | MsgRequestVoteResponse | MsgRequestPreVoteResponse => {
            let is_in_doubt = matches!(identity.claim(), Claim::Provisional(own) if claim.id() != Some(own));
            message.commit = if is_in_doubt { 0 } else { message.commit };
        }
        _ => {}
    }
    Ok(true)
}

/// Lets a leader without an identity get one.
pub(super) fn agree(identity: &Identity, raft: &Raft<Store>) {
    if raft.state == StateRole::Leader && !raft.has_pending_conf() {
        identity.agree(raft.term, raft.prs().iter().map(|(id, _)| *id).filter(|id| *id != raft.id));
    }
}

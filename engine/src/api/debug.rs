//! `Debug` for the handles whose fields are of no use to a user.

use std::fmt::{Debug, Formatter, Result};

use crate::api::creating::Creating;
use crate::api::engine::Engine;
use crate::api::feed::Feed;
use crate::api::fetching::Fetching;
use crate::api::log::Log;
use crate::api::lookup::Lookup;
use crate::api::owned::OwnedShard;
use crate::api::replica::OpeningReplica;
use crate::api::ticket::Ticket;
use crate::api::write::ReplicaWrite;

macro_rules! debug {
    ($($name:ident $(<$t:ident>)? { $($field:ident),* })*) => {$(
        impl$(<$t>)? Debug for $name$(<$t>)? {
            fn fmt(&self, f: &mut Formatter<'_>) -> Result {
                let mut out = f.debug_struct(stringify!($name));
                $(out.field(stringify!($field), &self.$field());)*
                out.finish_non_exhaustive()
            }
        }
    )*};
}

debug! {
    Log { shards, ended }
    Engine { log }
    OwnedShard { log }
    Ticket<T> { is_ready }
    Lookup<T> {}
    Creating {}
    Fetching {}
    Feed {}
    OpeningReplica {}
    ReplicaWrite {}
}

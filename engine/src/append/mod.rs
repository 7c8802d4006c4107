//! The journey of an append, one file per step:
//! [`admit`] → [`assign`] → [`group`] → [`persist`] → [`publish`].

pub(crate) mod admit;
pub(crate) mod assign;
pub(crate) mod group;
pub(crate) mod persist;
pub(crate) mod publish;

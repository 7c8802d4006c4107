//! The commands that change users and ACLs.

use kafka_protocol::ResponseError;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::acl::{ENTRIES_MAX, Entry};
use super::credential::Credential;
use super::hash::Hash;
use super::users::{USERS_MAX, User};
use crate::metadata::{Change, Command, Draft, Refusals, refusals};
use crate::refusal::Refusal;

pub(super) const USERS: &str = "user/";
pub(super) const ACLS: &str = "acl/";

/// An ACL is its own key.
fn acl_key(entry: &Entry) -> String {
    format!("{ACLS}{}", serde_json::to_string(entry).expect("an ACL entry serializes to JSON"))
}

#[derive(Serialize, Deserialize)]
pub(crate) struct CreateAcls(pub(super) Vec<Entry>);

impl Command for CreateAcls {
    const NAME: &'static str = "create-acls";
    type Output = Refusals;

    fn validate(&self, draft: &mut Draft<'_>) -> Refusals {
        let mut room = draft.room(ACLS, ENTRIES_MAX, self.0.len());
        refusals(&self.0, |entry| {
            let key = acl_key(entry);
            if draft.get::<IgnoredAny>(&key).is_none() {
                room = room.checked_sub(1).ok_or_else(|| {
                    let why = format!("the limit of {ENTRIES_MAX} ACLs is reached: use prefixed patterns");
                    Refusal::new(ResponseError::PolicyViolation, why)
                })?;
            }
            draft.write(Change::put(key, &true));
            Ok(())
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct DeleteAcls(pub(super) Vec<Entry>);

impl Command for DeleteAcls {
    const NAME: &'static str = "delete-acls";
    type Output = Refusals;

    fn validate(&self, draft: &mut Draft<'_>) -> Refusals {
        self.0.iter().for_each(|entry| draft.write(Change::delete(acl_key(entry))));
        Refusals::new()
    }
}

/// The credentials of one user to set, or without a value to delete.
pub(super) type CredentialEdits = Vec<(Hash, Option<Credential>)>;

/// Each user appears once, and gets all of its edits or none.
#[derive(Serialize, Deserialize)]
pub(crate) struct AlterUsers(pub(super) Vec<(String, CredentialEdits)>);

impl Command for AlterUsers {
    const NAME: &'static str = "alter-users";
    type Output = Refusals;

    fn validate(&self, draft: &mut Draft<'_>) -> Refusals {
        let mut room = draft.room(USERS, USERS_MAX, self.0.len());
        refusals(&self.0, |(name, edits)| {
            let key = format!("{USERS}{name}");
            let mut user: User = draft.get(&key).unwrap_or_default();
            let is_new = user.is_empty();
            for (hash, credential) in edits {
                if user.set(*hash, credential.clone()).is_none() && credential.is_none() {
                    let why = "the credential to delete does not exist";
                    return Err(Refusal::new(ResponseError::ResourceNotFound, why));
                }
            }
            room = room.checked_sub(is_new.into()).ok_or_else(|| {
                let why = format!("the limit of {USERS_MAX} users is reached: delete unused users");
                Refusal::new(ResponseError::PolicyViolation, why)
            })?;
            draft.write(if user.is_empty() { Change::delete(key) } else { Change::put(key, &user) });
            Ok(())
        })
    }
}

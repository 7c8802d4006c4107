//! Users and their SCRAM credentials.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::credential::{Credential, ITERATIONS_DEFAULT};
use super::hash::Hash;

/// The maximum number of users.
pub(crate) const USERS_MAX: usize = 100_000;

/// A user's credentials, at most one for each hash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct User {
    #[serde(skip_serializing_if = "Option::is_none")]
    sha256: Option<Credential>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sha512: Option<Credential>,
    /// The credential that was set last. PLAIN checks passwords against it.
    #[serde(skip_serializing_if = "Option::is_none")]
    newest: Option<Hash>,
}

impl User {
    /// The credential for a hash.
    #[must_use]
    pub(crate) fn get(&self, hash: Hash) -> Option<&Credential> {
        match hash {
            Hash::Sha256 => self.sha256.as_ref(),
            Hash::Sha512 => self.sha512.as_ref(),
        }
    }

    /// The credential that a login is checked against: that of SCRAM's hash, or for PLAIN the newest.
    fn asked(&self, hash: Option<Hash>) -> Option<(Hash, &Credential)> {
        let by = |hash: Hash| Some((hash, self.get(hash)?));
        match hash {
            Some(hash) => by(hash),
            // The newest credential may have been removed.
            None => self.newest.and_then(by).or_else(|| Hash::ALL.into_iter().find_map(by)),
        }
    }

    /// Sets or removes a credential, and returns the previous one.
    pub(crate) fn set(&mut self, hash: Hash, credential: Option<Credential>) -> Option<Credential> {
        if credential.is_some() {
            self.newest = Some(hash);
        }
        match hash {
            Hash::Sha256 => std::mem::replace(&mut self.sha256, credential),
            Hash::Sha512 => std::mem::replace(&mut self.sha512, credential),
        }
    }

    /// A user without credentials does not exist.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.sha256.is_none() && self.sha512.is_none()
    }
}

/// The credential whose password a client must prove that it knows.
#[derive(Clone, Debug)]
pub(crate) struct Challenge {
    pub(super) hash: Hash,
    pub(super) credential: Credential,
    /// False for an unknown user's decoy, which accepts no password.
    pub(super) real: bool,
}

/// All users.
pub(crate) struct Users {
    pub(super) names: BTreeMap<String, User>,
    /// For each of [`Hash::ALL`], the first user with such a credential, which decoys imitate. It is cached
    /// so that an unauthenticated client cannot cause a scan of all users.
    first: [Option<String>; 2],
    /// Derives the salts of decoys. It is stored, because a salt that changed would reveal a decoy.
    pub(super) secret: [u8; 32],
}

impl fmt::Debug for Users {
    /// Without the secret.
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.debug_struct("Users").field("names", &self.names).finish_non_exhaustive()
    }
}

impl Users {
    /// `secret` is for the decoys of unknown users.
    #[must_use]
    pub(crate) fn new(names: BTreeMap<String, User>, secret: [u8; 32]) -> Users {
        let first = Hash::ALL.map(|hash| first_with(hash, names.iter()));
        Users { names, first, secret }
    }

    /// Replaces a user's credentials, and removes the user if there are none.
    pub(super) fn set(&mut self, name: String, user: User) {
        for (hash, first) in Hash::ALL.into_iter().zip(&mut self.first) {
            if user.get(hash).is_some() {
                if first.as_ref().is_none_or(|first| name < *first) {
                    *first = Some(name.clone());
                }
            } else if first.as_ref() == Some(&name) {
                // No earlier user has such a credential.
                let behind = (Bound::Excluded(name.as_str()), Bound::Unbounded);
                *first = first_with(hash, self.names.range::<str, _>(behind));
            }
        }
        match user.is_empty() {
            true => drop(self.names.remove(&name)),
            false => drop(self.names.insert(name, user)),
        }
    }

    /// The challenge for a user name, with SCRAM's hash or none for PLAIN. An unknown user gets a decoy of
    /// the same cost, so a client cannot find out which users exist. That holds as long as the same tool has
    /// made all credentials, with the same iterations.
    #[must_use]
    pub(crate) fn challenge(&self, name: &str, hash: Option<Hash>) -> Challenge {
        let found = self.names.get(name).and_then(|user| user.asked(hash));
        // Always computed, so that the timing does not reveal whether the user exists.
        let decoy = self.decoy(name, hash);
        found.map_or(decoy, |(hash, credential)| Challenge {
            hash,
            credential: credential.clone(),
            real: true,
        })
    }

    /// A challenge with the first user's hash, iterations, salt length and salt alphabet.
    fn decoy(&self, name: &str, hash: Option<Hash>) -> Challenge {
        let first = match hash {
            Some(hash) => self.first[hash as usize].as_ref().and_then(|first| self.names.get(first)),
            // Every user has a credential that PLAIN can use.
            None => self.names.values().next(),
        };
        let like = first.and_then(|user| user.asked(hash));
        let hash = like.map(|(hash, _)| hash).or(hash).unwrap_or(Hash::Sha512);
        let iterations = like.map_or(ITERATIONS_DEFAULT, |(_, like)| like.iterations);
        let salt_bytes = like.map_or(26, |(_, like)| like.salt.len());
        let is_text = like.is_none_or(|(_, like)| like.salt.iter().all(u8::is_ascii_alphanumeric));
        let mut salt = Vec::new();
        for block in 0u8.. {
            if salt.len() >= salt_bytes {
                break;
            }
            salt.extend(
                Hash::Sha512.hmac(&self.secret, &[&[hash.code() as u8, block], name.as_bytes()].concat()),
            );
        }
        salt.truncate(salt_bytes);
        if is_text {
            // Kafka's tools write a salt as a number in base 36.
            salt.iter_mut()
                .for_each(|byte| *byte = b"0123456789abcdefghijklmnopqrstuvwxyz"[*byte as usize % 36]);
        }
        let key = hash.hmac(&self.secret, name.as_bytes());
        let credential = Credential { salt, iterations, stored_key: key.clone(), server_key: key };
        Challenge { hash, credential, real: false }
    }
}

/// The first of these users who has a credential for a hash.
fn first_with<'a>(hash: Hash, mut users: impl Iterator<Item = (&'a String, &'a User)>) -> Option<String> {
    users.find(|(_, user)| user.get(hash).is_some()).map(|(name, _)| name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_that_of_the_credential_set_last_and_nobodys_takes_as_long() {
        let credential = |hash: Hash, password: &str| {
            Some(Credential::of_salted(hash, password.as_bytes(), vec![7; 26], ITERATIONS_DEFAULT))
        };
        let mut user = User::default();
        user.set(Hash::Sha256, credential(Hash::Sha256, "old"));
        user.set(Hash::Sha512, credential(Hash::Sha512, "new"));
        let mut users = Users::new(BTreeMap::from([("ann".to_owned(), user)]), [0; 32]);
        let asked = |users: &Users, hash| ["ann", "nobody"].map(|name| users.challenge(name, hash).hash);
        assert_eq!(asked(&users, None), [Hash::Sha512; 2]);
        assert_eq!(asked(&users, Some(Hash::Sha256)), [Hash::Sha256; 2]);
        let mut user = users.names["ann"].clone();
        user.set(Hash::Sha512, None);
        users.set("ann".to_owned(), user);
        assert_eq!(asked(&users, None), [Hash::Sha256; 2]);
    }

    #[test]
    fn a_challenge_of_nobody_looks_like_that_of_the_first_user_whoever_comes_and_goes() {
        let mut users = Users::new(BTreeMap::new(), [0; 32]);
        let looks = |users: &Users, hash| users.challenge("nobody", hash).credential.iterations;
        let steps = [
            ("bob", Some((Hash::Sha256, 5000)), [5000, ITERATIONS_DEFAULT, 5000]),
            ("cleo", Some((Hash::Sha512, 6000)), [5000, 6000, 5000]),
            ("ann", Some((Hash::Sha512, 7000)), [5000, 7000, 7000]),
            ("dan", Some((Hash::Sha256, 8000)), [5000, 7000, 7000]),
            ("bob", None, [8000, 7000, 7000]),
            ("ann", None, [8000, 6000, 6000]),
            ("cleo", None, [8000, ITERATIONS_DEFAULT, 8000]),
        ];
        for (name, credential, want) in steps {
            let mut user = User::default();
            if let Some((hash, iterations)) = credential {
                user.set(hash, Some(Credential::of_salted(hash, b"password", vec![7; 26], iterations)));
            }
            users.set(name.to_owned(), user);
            let found = [Some(Hash::Sha256), Some(Hash::Sha512), None].map(|hash| looks(&users, hash));
            assert_eq!(found, want, "after {name}");
            let anew = Users::new(users.names.clone(), [0; 32]);
            assert_eq!(anew.first, users.first, "after {name} and a restart");
        }
    }
}

//! Limits on object names and sizes, which are the same for every store.
//!
//! The allowed characters need no escaping in URLs, XML, file systems or shells, and all stores sort them
//! alike.

use super::{Failure, Operation, StoreError};

/// Longest name, in bytes: stores take 1024, and a prefix may come before it.
pub const NAME_BYTES_MAX: usize = 512;

/// Longest object that is written by one request, from memory, bytes. The largest batch that a log can take
/// fits, of 1 GiB, and every service takes four times as much. The whole remote manifest is one object too,
/// with 64 B for each run of a partition in each segment.
pub const OBJECT_BYTES_MAX: u64 = (1 << 30) + (1 << 20);

/// Checks the name, and for [`Operation::Create`] the length, of an object.
///
/// # Errors
/// [`Failure::Refused`], with the rule.
pub(super) fn check(store: &str, operation: Operation, name: &str, bytes: usize) -> Result<(), StoreError> {
    let reason = if !is_name(name) {
        format!(
            "an object name must have 1 to {NAME_BYTES_MAX} bytes of letters, digits and -_.= in parts \
             separated by /, and no part may begin with a dot"
        )
    } else if bytes as u64 > OBJECT_BYTES_MAX {
        format!("an object of {bytes} B is over the limit of {OBJECT_BYTES_MAX} B")
    } else {
        return Ok(());
    };
    Err(StoreError::new(store, operation, name, Failure::Refused, &reason))
}

fn is_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX && name.split('/').all(is_part)
}

fn is_part(part: &str) -> bool {
    // File systems take 255 bytes.
    (1..=255).contains(&part.len())
        && !part.starts_with('.')
        && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.=".contains(&byte))
}

/// Whether a name can begin like this. Where none can, a list is empty without asking.
pub(super) fn can_begin(prefix: &str) -> bool {
    prefix.is_empty() || is_name(prefix) || prefix.strip_suffix('/').is_some_and(is_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_where_it_belongs() {
        for good in
            ["a", "manifest/00000000000000000042", "t=1/A-b_c.seg", "x/".repeat(200).trim_end_matches('/')]
        {
            assert!(is_name(good), "{good}");
        }
        for bad in
            ["", "/a", "a/", "a//b", ".", "..", "a/../b", "a/.b", "a b", "a\\b", "ä", "a\0", "a%2f", "a\n"]
        {
            assert!(!is_name(bad), "{bad:?}");
        }
        assert!(!is_name(&"x".repeat(256)), "no file could have it");
    }

    #[test]
    fn a_prefix_may_end_anywhere() {
        assert!(["", "a", "a/", "a/b"].into_iter().all(can_begin));
        assert!(!["/", "a//", "../", "."].into_iter().any(can_begin));
    }
}

//! Which names an object may have, and how long it may be: the same in every store.
//!
//! The characters are those that need no escape in a URL, in XML, in a file system or in a shell, and that
//! every store sorts alike.

use super::{Failure, Operation, StoreError};

/// Longest name, in bytes: stores take 1024, and a prefix may come before it.
pub const NAME_BYTES_MAX: usize = 512;

/// Longest object that is written by one request, from memory, bytes. The largest batch that a log can take
/// fits, of 1 GiB, and every service takes four times as much. The whole catalog of a history is one object
/// too, with 64 B for each run of a partition in each segment.
pub const OBJECT_BYTES_MAX: u64 = (1 << 30) + (1 << 20);

/// Longest of the usual objects, in bytes: only a larger batch, or a large catalog, makes a larger one.
pub(super) const USUAL_BYTES_MAX: u64 = 64 << 20;

/// Checks the name, and for [`Operation::Create`] the length, of an object.
///
/// # Errors
/// [`Failure::Refused`], with the rule.
pub(super) fn check(store: &str, operation: Operation, name: &str, bytes: usize) -> Result<(), StoreError> {
    let reason = if !is_name(name) {
        format!(
            "a name has 1 to {NAME_BYTES_MAX} bytes: letters, digits and -_.= in parts with / between, \
             none of which begins with a dot"
        )
    } else if bytes as u64 > OBJECT_BYTES_MAX {
        format!("{bytes} B are over the {OBJECT_BYTES_MAX} B of an object")
    } else {
        return Ok(());
    };
    Err(StoreError {
        store: store.to_owned(),
        operation,
        name: name.to_owned(),
        failure: Failure::Refused,
        reason,
    })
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

//! The file `BACKUP`, which marks a backup and every directory that was restored from one.

use std::fmt::Write;

/// The marker also stops a backup or restored directory from using the original log's object store.
pub(crate) const MARKER_NAME: &str = "BACKUP";

/// Source: `docs/internals/format.md`, "Backups". A corrupt file, or one from release 0.1.2, decodes as the
/// default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marker {
    /// Distinguishes the backed-up directory from its copies, until its files are moved or changed.
    pub fingerprint: String,
    /// When the backup started, ms since the Unix epoch.
    pub started_ms: i64,
    /// The `restore_id` of the directory that was backed up; 0 if that was never restored.
    pub source: u64,
    /// A random number that a restored directory chooses before its own first backup.
    pub restore_id: u64,
    /// The components, such as a broker, that have dealt with the restore.
    pub handled_by: Vec<String>,
}

impl Marker {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let Marker { fingerprint, started_ms, source, restore_id, handled_by } = self;
        let mut text =
            format!("{fingerprint}\nstarted_ms={started_ms}\nsource={source}\nrestore_id={restore_id}\n");
        handled_by.iter().for_each(|name| _ = writeln!(text, "handled_by={name}"));
        format!("{text}crc32c={}\n", crc32c::crc32c(text.as_bytes())).into_bytes()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Marker {
        let parse = || {
            let mut lines = str::from_utf8(bytes).ok()?.split('\n');
            Some(Marker {
                fingerprint: lines.next()?.to_owned(),
                started_ms: lines.next()?.strip_prefix("started_ms=")?.parse().ok()?,
                source: lines.next()?.strip_prefix("source=")?.parse().ok()?,
                restore_id: lines.next()?.strip_prefix("restore_id=")?.parse().ok()?,
                handled_by: lines.map_while(|it| Some(it.strip_prefix("handled_by=")?.to_owned())).collect(),
            })
        };
        parse().filter(|marker| bytes.starts_with(&marker.encode())).unwrap_or_default()
    }

    /// Whether a directory with this marker may replace a backup of the same log. A restored directory and
    /// its original both continue, so each may have backed up records that the other never had.
    pub(super) fn may_replace(&self, backup: &Marker) -> bool {
        let is_from_before_the_restore = backup.source == self.source && backup.started_ms <= self.started_ms;
        backup.source == self.restore_id || is_from_before_the_restore
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_a_copy_does_not_replace_a_backup_that_the_original_made_meanwhile() {
        let marker =
            |started_ms, source, restore_id| Marker { started_ms, source, restore_id, ..Marker::default() };
        let (of_original, of_copy) = (marker(2, 0, 0), marker(3, 7, 0));
        let copy_of_copy = marker(3, 7, 8);
        assert!(copy_of_copy.may_replace(&of_copy) && !copy_of_copy.may_replace(&of_original));
    }

    #[test]
    fn a_marker_has_the_documented_bytes() {
        let (fingerprint, handled_by) = ("12 3.000000004".to_owned(), vec!["broker".to_owned()]);
        let marker = Marker { fingerprint, started_ms: 5, source: 6, restore_id: 7, handled_by };
        let text = "12 3.000000004\nstarted_ms=5\nsource=6\nrestore_id=7\nhandled_by=broker\n";
        let file = format!("{text}crc32c={}\n", crc32c::crc32c(text.as_bytes()));
        assert_eq!(marker.encode(), file.as_bytes());
        assert_eq!(Marker::decode(format!("{file}\0\0").as_bytes()), marker);
        for unknown in [&file.replace("source=6", "source=8"), "12 3.000000004\n\0\0"] {
            assert_eq!(Marker::decode(unknown.as_bytes()), Marker::default());
        }
    }
}

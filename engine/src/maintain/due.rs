//! Pure functions that decide when to seal full WAL files, and how many to seal together.
//!
//! Sealing few files at a time makes short runs, and merging those later writes each byte again. Waiting for
//! more files uses space in the ring, so files wait only while there is plenty.

/// The inputs to the decision, besides the full files themselves.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outlook {
    /// The most files to seal together.
    pub files_max: usize,
    /// Whether a full file is overdue for sealing.
    pub old: bool,
    /// Whether the log has no spare file, or no space for more of them.
    pub short: bool,
}

/// How many full files to seal together now, or 0 to wait. `stand_alone` tells for each file, oldest first,
/// whether it gains nothing by waiting, because it will be promoted or its runs are long. Such a file is
/// sealed at once, and alone.
pub(super) fn due(stand_alone: impl Iterator<Item = bool>, outlook: &Outlook) -> usize {
    let mut leading = 0;
    for stands_alone in stand_alone {
        if stands_alone {
            return leading.max(1);
        }
        leading += 1;
        if leading == outlook.files_max {
            return leading;
        }
    }
    if outlook.old || outlook.short { leading } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOT_URGENT: Outlook = Outlook { files_max: 3, old: false, short: false };

    /// Full files, oldest first: `p` can be promoted, `s` is shared by many partitions.
    #[track_caller]
    fn check(full: &str, outlook: Outlook, want: usize) {
        assert_eq!(due(full.chars().map(|each| each == 'p'), &outlook), want, "{full} {outlook:?}");
    }

    #[test]
    fn shared_files_wait_for_each_other() {
        check("", NOT_URGENT, 0);
        check("s", NOT_URGENT, 0);
        check("ss", NOT_URGENT, 0);
        check("sss", NOT_URGENT, 3);
        check("ssss", NOT_URGENT, 3);
        check("s", Outlook { files_max: 1, ..NOT_URGENT }, 1);
    }

    #[test]
    fn a_file_to_promote_waits_for_nobody_and_is_alone() {
        check("p", NOT_URGENT, 1);
        check("ps", NOT_URGENT, 1);
        check("sp", NOT_URGENT, 1);
        check("ssps", NOT_URGENT, 2);
        check("sssp", NOT_URGENT, 3);
    }

    #[test]
    fn nobody_waits_when_files_are_old_or_room_is_short() {
        for outlook in [Outlook { old: true, ..NOT_URGENT }, Outlook { short: true, ..NOT_URGENT }] {
            check("", outlook, 0);
            check("s", outlook, 1);
            check("ss", outlook, 2);
            check("ssss", outlook, 3);
        }
    }
}

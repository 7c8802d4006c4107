//! Lists the objects whose numbers are in given ranges, and few others.
//!
//! A range is listed by the digits that its names share, from its start on. Names outside the range may share
//! those digits, and Azure cannot start after a name. So a range is split when its listing returns a page
//! that has only such names.

use std::ops::Range;

use thalweg::detail::FileNumber;

use crate::store::{ObjectInfo, ObjectStore, StoreError, for_each_listed, for_each_page};
use crate::tier::manifest::edit::{SEGMENTS, object_file};
use crate::tier::manifest::op::Garbage;
use crate::tier::manifest::page::{PAGES, page_file};

fn file_of(object: &ObjectInfo) -> Option<(FileNumber, Garbage)> {
    let (segment, bytes) = (object_file(&object.name), object.bytes);
    Some((segment.or_else(|| page_file(&object.name))?, Garbage { bytes, is_page: segment.is_none() }))
}

/// How many hexadecimal digits all numbers of a range begin with.
fn shared_digits(range: &Range<u64>) -> usize {
    (range.start ^ (range.end - 1)).leading_zeros() as usize / 4
}

/// Up to 16 parts, each with a longer prefix. The range has more than one number.
fn split(range: &Range<u64>) -> Vec<Range<u64>> {
    let mask = u64::MAX.checked_shr(4 * (shared_digits(range) as u32 + 1)).unwrap_or(0);
    let part =
        |start: u64| (start < range.end).then(|| start..(start | mask).saturating_add(1).min(range.end));
    std::iter::successors(part(range.start), |last| part(last.end)).collect()
}

/// Calls `each` for every segment and page.
pub(super) async fn for_each_file(
    store: &dyn ObjectStore,
    mut each: impl FnMut(FileNumber, Garbage),
) -> Result<(), StoreError> {
    for folder in [SEGMENTS, PAGES] {
        let found = |object| file_of(&object).into_iter().for_each(|(file, it)| each(file, it));
        for_each_listed(store, folder, "", usize::MAX, found).await?;
    }
    Ok(())
}

/// Calls `each` for the segments and pages in these ranges, possibly twice. No range may be empty.
pub(super) async fn for_each_file_in(
    store: &dyn ObjectStore,
    ranges: &[Range<u64>],
    mut each: impl FnMut(FileNumber, Garbage),
) -> Result<(), StoreError> {
    let is_wanted = |(file, _): &(FileNumber, Garbage)| ranges.iter().any(|it| it.contains(&file.0));
    for folder in [SEGMENTS, PAGES] {
        let mut left = ranges.to_vec();
        while let Some(range) = left.pop() {
            let prefix = format!("{folder}{}", &format!("{:016x}", range.start)[..shared_digits(&range)]);
            let after = range.start.checked_sub(1).map(|it| format!("{folder}{it:016x}")).unwrap_or_default();
            let (mut is_whole_folder, mut is_too_wide) = (false, false);
            for_each_page(store, &prefix, &after, usize::MAX, |page| {
                let files = || page.objects.iter().filter_map(file_of);
                files().filter(is_wanted).for_each(|(file, it)| each(file, it));
                is_whole_folder |= page.objects.iter().any(|it| !it.name.starts_with(&prefix));
                is_too_wide = page.next.is_some()
                    && range.end - range.start > 1
                    && files().next().is_some()
                    && files().all(|(file, _)| !range.contains(&file.0));
                !is_whole_folder && !is_too_wide
            })
            .await?;
            if is_whole_folder {
                // S3 Express sends the whole folder for any prefix, so one listing serves all ranges.
                let found =
                    |object| file_of(&object).filter(is_wanted).into_iter().for_each(|it| each(it.0, it.1));
                for_each_listed(store, folder, "", usize::MAX, found).await?;
                break;
            } else if is_too_wide {
                left.extend(split(&range));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use bytes::Bytes;

    use super::*;
    use crate::store::{Created, Multipart, Page, StoreFuture};
    use crate::tier::manifest::edit::object_name;
    use crate::tier::manifest::file_set::epoch_start;

    /// As many objects as 100 TB have.
    const LIVE: u64 = 12_000_000;

    /// Makes up the names of the segments with these numbers, in pages of 100.
    struct Generated {
        files: Vec<Range<u64>>,
        takes_start: bool,
        takes_prefix: bool,
        requests: AtomicUsize,
    }

    impl ObjectStore for Generated {
        fn list_page<'a>(
            &'a self,
            prefix: &'a str,
            after: &'a str,
            _: usize,
            token: Option<&'a str>,
        ) -> StoreFuture<'a, Page> {
            self.requests.fetch_add(1, Relaxed);
            let Some(digits) = prefix.strip_prefix(SEGMENTS) else {
                return Box::pin(async { Ok(Page::default()) });
            };
            let (digits, hex) = (if self.takes_prefix { digits } else { "" }, |it: &str| {
                u64::from_str_radix(it, 16).unwrap()
            });
            let start = after.strip_prefix(SEGMENTS).filter(|_| self.takes_start);
            let first = hex(&format!("{digits:0<16}")).max(token.or(start).map_or(0, hex));
            let files = self.files.iter().flat_map(|it| it.start.max(first)..it.end);
            let mut files = files.take_while(|it| format!("{it:016x}").starts_with(digits));
            let info = |file| ObjectInfo { name: object_name(FileNumber(file)), bytes: 1, modified_ms: 0 };
            let objects = files.by_ref().take(100).map(info).collect();
            let page = Page::new(objects, files.next().map(|it| format!("{it:x}")));
            Box::pin(async { Ok(page) })
        }

        fn url(&self) -> &str {
            "generated:"
        }

        fn create<'a>(&'a self, _: &'a str, _: Bytes) -> StoreFuture<'a, Created> {
            unreachable!()
        }

        fn multipart<'a>(&'a self, _: &'a str, _: Multipart<'a>) -> StoreFuture<'a, String> {
            unreachable!()
        }

        fn get<'a>(&'a self, _: &'a str) -> StoreFuture<'a, Bytes> {
            unreachable!()
        }

        fn get_range<'a>(&'a self, _: &'a str, _: Range<u64>) -> StoreFuture<'a, Bytes> {
            unreachable!()
        }

        fn info<'a>(&'a self, _: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
            unreachable!()
        }

        fn list<'a>(&'a self, _: &'a str, _: &'a str, _: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
            unreachable!()
        }

        fn delete<'a>(&'a self, _: &'a str) -> StoreFuture<'a, ()> {
            unreachable!()
        }
    }

    /// The requests that find the strays in a gap among `live` objects, and in the rest of their epoch.
    async fn requests(live: u64, takes_start: bool, takes_prefix: bool) -> usize {
        let file = |count| epoch_start(3) + count;
        let gaps = [file(0xffe)..file(0x1002), file(live)..epoch_start(4)];
        let files = vec![file(1)..file(live + 2), file(live + 70_000)..file(live + 70_001)];
        let (store, mut found) =
            (Generated { files, takes_start, takes_prefix, requests: 0.into() }, BTreeSet::new());
        for_each_file_in(&store, &gaps, |file, _| _ = found.insert(file.0)).await.unwrap();
        let strays = gaps[0].clone().chain([live, live + 1, live + 70_000].map(file));
        assert_eq!(found, BTreeSet::from_iter(strays));
        store.requests.into_inner()
    }

    #[tokio::test]
    async fn the_requests_for_a_gap_do_not_grow_with_the_bucket() {
        let (s3, azure) = (requests(LIVE, true, true).await, requests(LIVE, false, true).await);
        println!("{s3} requests with a start, and {azure} without");
        // Each of an epoch's eight digits is split at most once for each gap.
        assert!(s3 <= 8 && azure <= 2 * 8 * 16, "{s3} and {azure} requests");
    }

    #[tokio::test]
    async fn a_store_that_lists_whole_folders_is_listed_once_for_all_gaps() {
        let requests = requests(10_000, false, false).await;
        assert!((100..110).contains(&requests), "{requests} requests for 100 pages");
    }
}

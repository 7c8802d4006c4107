//! The bytes of a snapshot of the root, in format 2.

use thalweg::detail::FileNumber;
use thalweg::internal::wire::Malformed;

use super::catalog::{Catalog, Object, Placed};
use super::codec::{Decoder, Encoder};
use super::page::Page;

/// About how many bytes a snapshot would have.
pub(super) fn estimate(catalog: &Catalog) -> usize {
    let objects = catalog.objects.len() + catalog.pages.len() + catalog.garbage.len() / 4;
    17 * catalog.root_runs() + 30 * objects + 100 * catalog.partitions.len()
}

pub(super) fn encode(out: &mut Encoder, catalog: &Catalog) {
    for number in
        [catalog.next_number.into(), catalog.scrub_next.0, catalog.paged_objects, catalog.paged_bytes]
    {
        out.number(number);
    }
    out.list(catalog.objects.values(), |out, object| {
        out.object(&object.meta);
        out.number(object.live_runs);
        out.number(object.live_bytes);
    });
    out.list(catalog.dirty.iter().copied(), Encoder::file);
    out.list(catalog.pages.values(), |out, page| {
        out.page(&page.meta);
        out.partition_number(page.partition);
        out.number(page.first);
        out.number(page.is_live);
        out.number(page.has_shared);
        out.number(page.scrubbed_at);
        out.number(page.scrub_next);
    });
    out.list(catalog.garbage.iter(), |out, (file, garbage)| out.garbage(*file, *garbage));
    out.list(catalog.settled.ranges(), Encoder::range);
    out.list(catalog.partitions.values(), |out, kept| {
        out.partition(&kept.meta);
        out.list(kept.runs.iter(), |out, placed| {
            out.file(placed.file);
            out.run(&placed.run);
        });
    });
}

pub(super) fn decode(from: &mut Decoder<'_>) -> Result<Catalog, Malformed> {
    let mut catalog = Catalog::default();
    (catalog.next_number, catalog.scrub_next) = (from.small()?, FileNumber(from.number()?));
    (catalog.paged_objects, catalog.paged_bytes) = (from.number()?, from.number()?);
    let objects =
        from.list(|it| Ok(Object { meta: it.object()?, live_runs: it.small()?, live_bytes: it.number()? }))?;
    catalog.objects = objects.into_iter().map(|object| (object.meta.file, object)).collect();
    catalog.dirty = from.list(Decoder::file)?.into_iter().collect();
    let pages = from.list(|it| {
        Ok(Page {
            meta: it.page()?,
            partition: it.partition_number()?,
            first: it.small()?,
            is_live: it.flag()?,
            has_shared: it.flag()?,
            scrubbed_at: it.number()?,
            scrub_next: it.small()?,
        })
    })?;
    catalog.pages = pages.into_iter().map(|page| (page.meta.file, page)).collect();
    catalog.garbage = from.list(Decoder::garbage)?.into_iter().collect();
    from.list(Decoder::range)?.into_iter().for_each(|range| catalog.settled.insert(range));
    from.list(|it| {
        let meta = it.partition()?;
        let runs = it.list(|it| Ok(Placed { file: it.file()?, run: it.run()? }))?;
        if let Some(placed) =
            runs.iter().find(|it| !catalog.objects.contains_key(&it.file) && !catalog.is_page(it))
        {
            return Err(Malformed::Impossible { field: "run file", value: placed.file.0 });
        }
        catalog.insert_partition(meta, runs);
        Ok(())
    })?;
    Ok(catalog)
}

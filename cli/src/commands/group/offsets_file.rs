//! A file of offsets for `group reset-offsets --to-file`.
//!
//! It has a line `TOPIC PARTITION OFFSET` for each partition, as for rpk, or the same with commas, as Kafka's
//! tool exports it. Or it is the output of `group describe --json`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use thalweg_remote::internal::text_file;

use crate::broker::Key;

#[derive(Deserialize)]
struct Described {
    offsets: Vec<Progress>,
}

#[derive(Deserialize)]
struct Progress {
    topic: String,
    partition: i32,
    /// The field must be there, or the output of another command would pass for offsets.
    #[serde(deserialize_with = "Option::deserialize")]
    committed: Option<u64>,
}

pub(super) fn read(path: &Path) -> anyhow::Result<BTreeMap<Key, i64>> {
    let source = if path == Path::new("-") { Path::new("/dev/stdin") } else { path };
    let file = text_file::read(source).with_context(|| format!("cannot read {}", path.display()))?;
    parse(&file.text).with_context(|| path.display().to_string())
}

fn parse(text: &str) -> anyhow::Result<BTreeMap<Key, i64>> {
    let mut offsets = BTreeMap::new();
    let mut add = |key: Key, offset: u64| {
        let offset = i64::try_from(offset).context("the offset is too large")?;
        let earlier = offsets.insert(key.clone(), offset);
        ensure!(earlier.is_none_or(|it| it == offset), "{}-{} already has another offset", key.0, key.1);
        Ok(())
    };
    if text.trim_start().starts_with('{') {
        let described: Described =
            serde_json::from_str(text).context("expected the output of `thalweg group describe --json`")?;
        for Progress { topic, partition, committed } in described.offsets {
            committed.map(|offset| add((topic, partition), offset)).transpose()?;
        }
    } else {
        for (line, number) in text.lines().zip(1..) {
            let added = parse_line(line).and_then(|it| it.map(|(key, offset)| add(key, offset)).transpose());
            added.with_context(|| format!("line {number}"))?;
        }
    }
    ensure!(!offsets.is_empty(), "the file has no offsets");
    Ok(offsets)
}

/// None for a blank line, a comment or a header.
fn parse_line(line: &str) -> anyhow::Result<Option<(Key, u64)>> {
    let line = line.trim();
    let mut fields = match [';', '\t', ','].into_iter().find(|separator| line.contains(*separator)) {
        Some(separator) => Vec::from_iter(line.split(separator).map(|field| field.trim().trim_matches('"'))),
        None => Vec::from_iter(line.split_whitespace()),
    };
    // A spreadsheet pads rows with empty cells.
    while fields.pop_if(|field| field.is_empty()).is_some() {}
    match fields[..] {
        _ if fields.is_empty() || line.starts_with('#') => Ok(None),
        [_, partition, _] if partition.eq_ignore_ascii_case("partition") => Ok(None),
        [topic, partition, offset] => {
            let index =
                partition.parse().with_context(|| format!("{partition:?} is not a partition's number"))?;
            // A spreadsheet's 1.2E+10 has lost digits, so only plain numbers count.
            let offset = offset.parse().with_context(|| format!("{offset:?} is not an offset"))?;
            Ok(Some(((topic.to_owned(), index), offset)))
        }
        _ => bail!("expected TOPIC PARTITION OFFSET, but there are {} fields", fields.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_gives_the_same_offsets() {
        let want = BTreeMap::from([(("a".to_owned(), 0), 5), (("b.c".to_owned(), 12), 1000)]);
        for text in [
            "a 0 5\n\n# note\n  b.c\t12\t1000",
            "topic,partition,offset\na,0,5\n\"b.c\", 12, 1000,\n,,,\na,0,5\n",
            "a;0;5\nb.c;12;1000\n",
            r#"{"offsets":[{"topic":"a","partition":0,"committed":5},
                {"topic":"a","partition":1,"committed":null},
                {"topic":"b.c","partition":12,"committed":1000}]}"#,
        ] {
            assert_eq!(parse(text).unwrap(), want, "{text}");
        }
    }

    #[test]
    fn a_bad_line_is_named_with_its_cause() {
        for (line, cause) in [
            ("a 1", "2 fields"),
            ("a,1,1,000", "4 fields"),
            ("a;1;1,000", "not an offset"),
            ("a 1 -1", "not an offset"),
            ("a 1 1.2E+10", "not an offset"),
            ("a x 1", "not a partition"),
            ("a 0 6", "another offset"),
        ] {
            let error = format!("{:#}", parse(&format!("a 0 5\n{line}")).unwrap_err());
            assert!(error.starts_with("line 2") && error.contains(cause), "{error}");
        }
        assert!(
            parse("# nothing").is_err() && parse(r#"{"offsets":[{"topic":"a","partition":0}]}"#).is_err()
        );
    }
}

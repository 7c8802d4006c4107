//! Compiled copies of the Rust examples in `README.md` and `docs/library.md`.

use std::error::Error;
use std::path::Path;

use crate::{blocks, page};

fn readme(dir: &Path) -> Result<(), Box<dyn Error>> {
    use thalweg::{Config, ControlError, Engine, PartitionConfig, ReadFrom};

    let engine = Engine::open(Config::new(dir))?;
    let events = match engine.partition("events") {
        Err(ControlError::NoSuchPartition(_)) => engine.create("events", PartitionConfig::default())?,
        found => found?,
    };

    let appended = events.append("hello").wait()?; // or `.await`, in any async runtime
    println!("durable at offset {}", appended.base_offset);

    for record in events.read(ReadFrom::Earliest).to_end().records() {
        let (offset, record) = record?;
        println!("{offset}: {:?}", record.value);
    }
    engine.close()?;
    Ok(())
}

fn guide(dir: &Path) -> Result<(), Box<dyn Error>> {
    use thalweg::{Config, ControlError, Engine, PartitionConfig, ReadFrom, Record};

    let engine = Engine::open(Config::new(dir))?;
    let open = |name| match engine.partition(name) {
        Err(ControlError::NoSuchPartition(_)) => engine.create(name, PartitionConfig::default()),
        found => found,
    };
    let (orders, audit) = (open("orders")?, open("audit")?);

    let order = |n| Record::new(format!("order {n}")).with_key("customer-7");
    let tickets: Vec<_> = (0..100).map(|n| orders.append(order(n))).collect();
    for ticket in tickets {
        println!("durable at offset {}", ticket.wait()?.base_offset);
    }

    let both = vec![(orders.clone(), Record::new("paid").into()), (audit, Record::new("seen").into())];
    engine.append_atomic(both).wait()?;

    for record in orders.read(ReadFrom::Earliest).to_end().records() {
        let (offset, record) = record?;
        println!("{offset}: {:?}", record.value);
    }

    let drafts = open("drafts")?.to_replica().wait()?;
    drafts.partition().append("kept").wait()?;
    let end = drafts.partition().append("taken back").wait()?.base_offset;
    drafts.truncate(thalweg::LeaderEpoch(0), end).wait()?;
    assert_eq!(drafts.set_high_watermark(end).wait(), Some(end)); // readers now see "kept"

    engine.close()?;
    Ok(())
}

#[test]
fn rust_examples_match_their_compiled_copies() {
    let without_spaces = |code: &str| code.split_whitespace().collect::<String>();
    let compiled = without_spaces(include_str!("library.rs"));
    for name in ["README.md", "docs/library.md"] {
        let code = blocks(&page(name), "rust").concat().replace("\"./data\"", "dir");
        assert!(!code.is_empty() && compiled.contains(&without_spaces(&code)), "{name} differs:\n{code}");
    }
}

#[test]
fn rust_examples_run_twice_on_one_directory() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for _ in 0..2 {
        readme(dir.path()).expect("the README example runs");
        guide(dir.path()).expect("the library guide runs");
    }
    let engine = thalweg::Engine::open(thalweg::Config::new(dir.path())).expect("the log opens");
    let count = |name| {
        let partition = engine.partition(name).expect("an example created it");
        partition.read(thalweg::ReadFrom::Earliest).to_end().records().count()
    };
    assert_eq!([count("events"), count("orders"), count("audit")], [2, 202, 2]);
}

//! Compiled copies of the Rust examples in `README.md` and `docs/embed/rust.md`, and the tutorial's program.

#[path = "../../../../engine/examples/journal.rs"]
mod journal;

use std::error::Error;
use std::path::Path;

use super::{blocks, page};

/// The tutorial's command `journal`. Cargo builds no example for this test, so the test binary runs it.
pub(super) const JOURNAL_FUNCTION: &str = "journal() { exec env RUN_JOURNAL=1 \"$TEST_BINARY\" --quiet \
    --nocapture --exact manual::library::the_tutorial_shows_the_journal_example; }";

/// What the test binary prints before that program starts.
pub(super) const JOURNAL_PREAMBLE: &str = "\nrunning 1 test\n";

fn without_spaces(code: &str) -> String {
    code.split_whitespace().collect()
}

fn readme(dir: &Path) -> Result<(), Box<dyn Error>> {
    use thalweg::{Config, Engine, PartitionConfig, ReadFrom};

    let engine = Engine::open(Config::new(dir))?;
    let events = engine.open_or_create("events", PartitionConfig::default())?;
    events.append_blocking("hello")?; // durable when it returns
    for record in events.read(ReadFrom::Earliest).to_end().records() {
        println!("{:?}", record?);
    }
    engine.close()?;
    Ok(())
}

fn dropped_tickets(
    orders: &thalweg::Partition,
    order: fn(u64) -> thalweg::Record,
) -> Result<(), Box<dyn Error>> {
    let start = orders.flush().wait()?;
    let mut mark = orders.mark();
    (0..100).for_each(|n| drop(orders.append(order(n)))); // dropping a ticket does not cancel its append
    if orders.flush_since(mark).wait().is_err() {
        let resumed = orders.resume().wait()?;
        mark = resumed.mark;
        let stored = resumed.end.0 - start.0; // for the only writer, the rest is missing
        (stored..100).for_each(|n| drop(orders.append(order(n))));
        orders.flush_since(mark).wait()?;
    }
    Ok(())
}

fn sync_on_demand(dir: &Path) -> Result<(), Box<dyn Error>> {
    use thalweg::{Config, Engine, PartitionConfig};

    let mut config = Config::new(dir);
    config.group.linger_us = 1_000_000; // a commit waits up to 1 s for more appends
    let engine = Engine::open(config)?;
    let samples = engine.open_or_create("samples", PartitionConfig::default())?;
    (0..100).for_each(|n| drop(samples.append(format!("sample {n}"))));
    samples.flush().wait()?; // commits them now
    Ok(engine.close()?)
}

fn guide(dir: &Path) -> Result<(), Box<dyn Error>> {
    use thalweg::{Config, Engine, PartitionConfig, ReadFrom, Record};

    let engine = Engine::open(Config::new(dir))?;
    let open = |name| engine.open_or_create(name, PartitionConfig::default());
    let (orders, audit) = (open("orders")?, open("audit")?);

    let order = |n| Record::new(format!("order {n}")).with_key("customer-7");
    let tickets: Vec<_> = (0..100).map(|n| orders.append(order(n))).collect();
    for ticket in tickets {
        println!("durable at offset {}", ticket.wait()?.base_offset);
    }

    let both = vec![(orders.clone(), Record::new("paid").into()), (audit, Record::new("seen").into())];
    engine.append_atomic(both).wait()?;

    dropped_tickets(&orders, order)?;

    let mut ticks = open("ticks")?.appender()?;
    for price in 0..1000u64 {
        ticks.append(&price.to_le_bytes())?;
    }
    println!("{} of {} are durable so far", ticks.durable_end(), ticks.end());
    ticks.close()?; // all are durable

    let logins = engine.open_or_create("logins", PartitionConfig::default().with_compress(true))?;
    logins.append_blocking(vec![Record::new("user 7 has signed in"); 1000])?;
    let info = logins.info().wait()?;
    println!("{} B take {} B on disk", info.unpacked_bytes, info.bytes);

    let view = thalweg::LogView::open(dir)?; // in any process
    for info in view.partitions()? {
        let last = view.partition(&info.name)?.last(1).wait()?;
        println!(
            "{} has the offsets {}..{}, and ends with {last:?}",
            info.name, info.log_start, info.flushed
        );
    }

    engine.share_tail(32 << 20)?; // optional, in the writer
    let mut reader = thalweg::SharedReader::open(dir, "orders", ReadFrom::Latest)?; // in any process
    orders.append("news").wait()?;
    if let Some(batch) = reader.spin_next() {
        println!("another process has read offset {}", batch?.base_offset());
    }

    use thalweg::NamedReader;

    let reader = NamedReader::open(dir, "orders", dir.join("own"), "billing", ReadFrom::Earliest)?;
    let mut reader = reader.to_end(); // otherwise it waits for more
    while let Some(batch) = reader.next() {
        let batch = batch?; // process its records, and then:
        reader.store(batch.end_offset())?;
    }

    use thalweg_remote::subscriptions::{Cursors, DurableLog, LocalLog};

    let log = LocalLog::new(orders.clone(), Cursors::in_log(&engine)?);
    let mut batches = log.create_reader("billing").wait()?.to_end().enumerate().peekable();
    while let Some((count, batch)) = batches.next() {
        let batch = batch?; // process its records, and then:
        if count % 1000 == 999 || batches.peek().is_none() {
            log.checkpoint("billing", batch.end_offset()).wait()?;
        }
    }
    assert_eq!(log.subscription("billing").lag().wait()?, 0);

    engine.close()?;
    Ok(())
}

fn several_processes(dir: &Path) -> Result<(), Box<dyn Error>> {
    use thalweg::{Config, Engine, PartitionConfig};

    let log = Engine::open(Config::new(dir).shared())?; // in every process
    log.open_or_create("orders", PartitionConfig::default())?.append("buy 5").wait()?;

    Ok(log.close()?)
}

fn many_partitions(dir: &Path) -> Result<(), Box<dyn Error>> {
    use thalweg::{Config, Engine, PartitionConfig, ReadFrom, Record};

    let engine = Engine::open(Config::small(dir))?;
    let open = |name| engine.open_or_create(name, PartitionConfig::default());

    use thalweg::prefix::{Event, PrefixReader};

    let reader = PrefixReader::open_named(dir, "account/", dir.join("own"), "totals", ReadFrom::Earliest)?;
    let mut reader = reader.to_end(); // otherwise it waits for more
    while let Some(event) = reader.next() {
        match event? {
            Event::Batch { partition, batch } => println!("{partition} is at {}", batch.end_offset()),
            Event::Deleted { partition } => println!("{partition} is gone"),
        }
        reader.store()?; // all that it has returned
    }

    let (account, journal, event) =
        (open("account/7")?, open("journal")?, Record::new("opened").with_key("7"));
    engine.append_atomic(vec![(account, event.clone().into()), (journal, event.into())]).wait()?;

    Ok(engine.close()?)
}

#[test]
fn rust_examples_match_their_compiled_copies() {
    let compiled = without_spaces(include_str!("library.rs"));
    // The guide's first block is `engine/examples/hello.rs`.
    for (name, first) in [("README.md", 0), ("docs/embed/rust.md", 1)] {
        let page = page(name);
        let examples = &blocks(&page, "rust")[first..];
        assert!(!examples.is_empty(), "{name} has no example");
        for code in examples {
            let code = code.replace("\"./data\"", "dir").replace("\"./positions\"", "dir.join(\"own\")");
            assert!(compiled.contains(&without_spaces(&code)), "{name} differs:\n{code}");
        }
    }
}

#[test]
fn the_tutorial_shows_the_journal_example() {
    if std::env::var_os("RUN_JOURNAL").is_some() {
        journal::main().expect("the journal runs");
        std::process::exit(0); // before the harness prints its summary
    }
    let code = blocks(&page("docs/start/order-journal.md"), "rust").concat();
    let example = without_spaces(&page("engine/examples/journal.rs"));
    assert!(!code.is_empty() && example.contains(&without_spaces(&code)), "the tutorial differs:\n{code}");
}

#[test]
fn the_tiering_guide_shows_the_tiered_example() {
    let code = blocks(&page("docs/embed/tiering.md"), "rust").concat();
    let example = without_spaces(&page("remote/examples/tiered.rs"));
    assert!(!code.is_empty() && example.contains(&without_spaces(&code)), "the guide differs:\n{code}");
}

#[test]
fn rust_examples_run_twice_on_one_directory() {
    let other = tempfile::tempdir().expect("a temporary directory");
    let dir = tempfile::tempdir().expect("a temporary directory");
    for _ in 0..2 {
        readme(dir.path()).expect("the README example runs");
        guide(dir.path()).expect("the library guide runs");
        sync_on_demand(dir.path()).expect("the example of a linger runs");
        several_processes(&other.path().join("shared")).expect("the example of a shared log runs");
        many_partitions(&other.path().join("many")).expect("the example of many partitions runs");
    }
    let engine = thalweg::Engine::open(thalweg::Config::new(dir.path())).expect("the log opens");
    let count = |name| {
        let partition = engine.partition(name).expect("an example created it");
        partition.read(thalweg::ReadFrom::Earliest).to_end().records().count()
    };
    assert_eq!([count("events"), count("audit"), count("orders")], [2, 2, 404]);
}

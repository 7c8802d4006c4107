//! The crash harness: a child process fills a WAL and is killed, and then the parent times the startup.

use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use thalweg::{Config, Engine, PartitionConfig};

use crate::load::{RECORD_BYTES, fill};
use crate::{Result, partitions};

/// The line that the child prints when the WAL is full.
const FULL: &str = "full";
/// So many partitions share the WAL files, so that sealing must copy each file and cannot adopt it.
const PARTITIONS: usize = 8;
/// The bytes appended between two checks of the unsealed bytes.
const STEP_BYTES: u64 = 4 << 20;
/// If sealing keeps up, the child stops after appending this multiple of the wanted bytes.
const TRIES_MAX: u64 = 4;

/// The child's input: one line of JSON.
#[derive(Serialize, Deserialize)]
struct Orders {
    config: Config,
    until: Until,
}

/// When the WAL counts as full.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Until {
    /// Nine tenths of its first file are written.
    File,
    /// This many bytes of it are not yet in segments.
    Unsealed(u64),
}

/// Runs in the child: fills the WAL in `dir` as the first line of `orders` says. It then waits for the end
/// of `orders`, so that it exits if its parent dies without killing it.
///
/// # Errors
/// If the engine or the operating system fails.
pub fn load(dir: &Path, orders: impl BufRead) -> Result<()> {
    let mut orders = orders.lines();
    let Orders { config, until } =
        serde_json::from_str(&orders.next().ok_or("expected a line of JSON on standard input")??)?;
    let file_bytes = config.wal.file_bytes;
    let engine = Engine::open(Config { data_dir: dir.to_owned(), ..config })?;
    match until {
        Until::File => {
            let partition = engine.create("filled", PartitionConfig::default())?;
            fill(&partition, file_bytes / 10 * 9, RECORD_BYTES, 16)?;
        }
        Until::Unsealed(bytes) => {
            let partitions = partitions::create(&engine, PARTITIONS, PartitionConfig::default())?;
            for step in 0..TRIES_MAX * bytes.div_ceil(STEP_BYTES) {
                fill(&partitions[step as usize % PARTITIONS], STEP_BYTES, RECORD_BYTES, 64)?;
                if engine.stats(0).wait().ok_or("the shard has stopped")?.unsealed_bytes >= bytes {
                    break;
                }
            }
        }
    }
    writeln!(io::stdout(), "{FULL}")?;
    orders.try_for_each(|line| line.map(drop))?;
    Ok(())
}

/// The command that runs [`load()`] on the directory of `config`.
pub(crate) fn filler(config: &Config) -> Result<Command> {
    let mut child = Command::new(std::env::current_exe()?);
    child.args(["bench", "fill-wal"]).arg(&config.data_dir);
    Ok(child)
}

/// Starts `child`, and kills it when it has filled the WAL.
pub(crate) fn crash(config: &Config, child: &mut Command, until: Until) -> Result<()> {
    let orders = Orders { config: Config { data_dir: Default::default(), ..config.clone() }, until };
    let orders = serde_json::to_string(&orders)?;
    let mut child = child.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let reply = ask(&mut child, &orders);
    child.kill()?;
    child.wait()?;
    if reply? != FULL {
        return Err("the child process exited before the WAL was full".into());
    }
    Ok(())
}

/// Returns the child's reply, which is empty if it has exited. Its input stays open, or it would exit.
fn ask(child: &mut Child, orders: &str) -> Result<String> {
    let input = child.stdin.as_mut().ok_or("the child process has no standard input")?;
    // The empty reply reports a child that has exited.
    let _ = writeln!(input, "{orders}");
    let output = child.stdout.take().ok_or("the child process has no standard output")?;
    Ok(BufReader::new(output).lines().next().transpose()?.unwrap_or_default())
}

/// Opens and closes the log. Returns the time that opening took, and the WAL bytes that it replayed.
pub(crate) fn reopen(config: &Config) -> Result<(Duration, u64)> {
    let start = Instant::now();
    let engine = Engine::open(config.clone())?;
    let took = start.elapsed();
    let wal_bytes = engine.recovery().iter().map(|report| report.wal_bytes).sum();
    engine.close()?;
    Ok((took, wal_bytes))
}

//! A process of a shared log, which appends at random and writes what it is told to a ledger.
//!
//! Arguments: the log, the ledger, its first id, which is also its seed, and the I/O timeout in ms. A line on
//! its standard input ends it: `close`, or `exit`, which leaves the log open.

#![forbid(unsafe_code)]

use std::fs::File;
use std::io::Write;
use std::sync::mpsc;

use thalweg::{Ack, AppendError, Config, Engine, Partition, PartitionConfig, ReadFrom, Record};
use thalweg_io::sim::SimRandom;

struct Member {
    engine: Engine,
    partitions: [Partition; 2],
    ledger: File,
    dice: SimRandom,
    last_id: u64,
}

impl Member {
    /// One write, so that a kill leaves whole lines.
    fn note(&mut self, line: std::fmt::Arguments<'_>) {
        self.ledger.write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    /// A new id and its record. The partitions are compacted, so they refuse one without a key.
    fn record(&mut self, is_valid: bool) -> (u64, Record) {
        self.last_id += 1;
        let padding = if self.dice.chance(0.02) { 30_000 } else { self.dice.below(100) as usize };
        let record = Record::new(format!("{:<padding$}", self.last_id));
        (self.last_id, if is_valid { record.with_key(self.last_id.to_string()) } else { record })
    }

    fn failed(&mut self, ids: &[(usize, u64)], error: &AppendError) {
        let is_unknown = matches!(error, AppendError::OwnerLost(_)) || error.needs_reopen();
        for (at, id) in ids {
            self.note(format_args!("{} {at} {id} {error}", if is_unknown { "unknown" } else { "absent" }));
        }
    }

    /// Appends and reads every ticket. Returns the claims that a flush would confirm.
    fn held(&mut self, claims: &mut Vec<String>) {
        let mut tickets = Vec::new();
        for _ in 0..1 << self.dice.below(7) {
            let (at, is_valid) = (self.dice.below(2) as usize, self.dice.chance(0.97));
            let ack = if self.dice.chance(0.3) { Ack::Accepted } else { Ack::Flushed };
            let (id, record) = self.record(is_valid);
            tickets.push((at, id, ack, is_valid, self.partitions[at].prepare(record).ack(ack).submit()));
        }
        for (at, id, ack, is_valid, ticket) in tickets {
            match ticket.wait() {
                Ok(done) if ack == Ack::Flushed => {
                    self.note(format_args!("stored {at} {id} {}", done.base_offset))
                }
                Ok(done) => claims.push(format!("stored {at} {id} {}", done.base_offset)),
                Err(error @ AppendError::KeyRequired(_)) if is_valid => panic!("{id}: {error}"),
                Err(error) => self.failed(&[(at, id)], &error),
            }
        }
    }

    fn blocking(&mut self) {
        for _ in 0..self.dice.below(12) {
            let (at, (id, record)) = (self.dice.below(2) as usize, self.record(true));
            match self.partitions[at].append_blocking(record) {
                Ok(done) => {
                    self.note(format_args!("stored {at} {id} {}", done.base_offset));
                    if let Ok(found) = self.partitions[at].get(done.base_offset).wait() {
                        assert_eq!(found.and_then(|it| it.key), Some(id.to_string().into()), "its own write");
                    }
                }
                Err(error) => self.failed(&[(at, id)], &error),
            }
        }
    }

    /// Drops its tickets, so that nothing may be stored after a record that is missing.
    fn dropped(&mut self, claims: &mut Vec<String>) {
        let (at, count) = (self.dice.below(2) as usize, 1 << self.dice.below(8));
        self.note(format_args!("gapless {at} {} {count}", self.last_id + 1));
        for _ in 0..count {
            let is_valid = self.dice.chance(0.995);
            let (id, record) = self.record(is_valid);
            drop(self.partitions[at].append(record));
            claims.push(format!("stored {at} {id} -"));
        }
    }

    fn atomic(&mut self) {
        let mut tickets = Vec::new();
        for _ in 0..self.dice.below(6) {
            let is_valid = self.dice.chance(0.8);
            let ((id, first), (other, second)) = (self.record(true), self.record(is_valid));
            self.note(format_args!("atomic 0 {id} {other}"));
            let [a, b] = self.partitions.clone();
            tickets.push((id, other, self.engine.append_atomic(vec![(a, first.into()), (b, second.into())])));
        }
        for (id, other, ticket) in tickets {
            match ticket.wait() {
                Ok(done) => {
                    self.note(format_args!("stored 0 {id} {}", done[0].base_offset));
                    self.note(format_args!("stored 1 {other} {}", done[1].base_offset));
                }
                Err(error) => self.failed(&[(0, id), (1, other)], &error),
            }
        }
    }

    /// What a reader of durable records sees stays.
    fn read(&mut self) {
        let at = self.dice.below(2) as usize;
        let Ok(info) = self.partitions[at].info().wait() else { return };
        let reader = self.partitions[at].read(ReadFrom::Offset(info.flushed - 20)).to_end();
        for (offset, record) in reader.records().flatten() {
            self.note(format_args!("stored {at} {} {offset}", String::from_utf8_lossy(&record.key.unwrap())));
        }
    }

    fn round(&mut self) {
        let (mark, mut claims) = (self.partitions[0].mark(), Vec::new());
        match self.dice.below(5) {
            0 => self.held(&mut claims),
            1 => self.blocking(),
            2 => self.dropped(&mut claims),
            3 => self.atomic(),
            _ => self.read(),
        }
        if self.partitions.iter().all(|partition| partition.flush_since(mark).wait().is_ok()) {
            return claims.iter().for_each(|claim| self.note(format_args!("{claim}")));
        }
        self.note(format_args!("unflushed 0 0 -"));
        while self.engine.ended().is_none() && self.engine.resume(&self.partitions).wait().is_err() {}
    }
}

fn main() {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [log, ledger, first_id, timeout_ms] = &arguments[..] else { panic!("{arguments:?}") };
    let mut config = Config::small(log).with_shards(2).shared();
    (config.commit.io_timeout_ms, config.threads.pin) = (timeout_ms.parse().unwrap(), false);
    let settings = PartitionConfig::default().with_compact(true).with_compact_lag_ms(u64::MAX / 4);
    // With a short timeout, an owner that is stopped fails these calls.
    let engine = std::iter::repeat_with(|| Engine::open(config.clone())).take(20).flatten().next().unwrap();
    let partitions = [0, 1].map(|at| {
        let create = || engine.open_or_create(&at.to_string(), settings.with_shard(at));
        std::iter::repeat_with(create).take(20).flatten().next().unwrap()
    });
    let (last_id, ledger) = (first_id.parse().unwrap(), File::create(ledger).unwrap());
    let mut member = Member { engine, partitions, ledger, dice: SimRandom::new(last_id, "member"), last_id };
    let (sender, commands) = mpsc::channel();
    std::thread::spawn(move || sender.send(std::io::stdin().lines().next()));
    let command = loop {
        member.round();
        match commands.try_recv() {
            Ok(line) => break line.and_then(Result::ok),
            // A shard halts if its process is stopped for longer than the I/O timeout during a write.
            Err(_) if member.engine.ended().is_some() => return,
            Err(_) => {}
        }
    };
    // Both ways to end store an append that nobody waits for.
    let (id, record) = member.record(true);
    drop(member.partitions[0].append(record));
    if command.as_deref() == Some("exit") {
        member.note(format_args!("exited 0 {id} -"));
        std::process::exit(0);
    }
    if member.engine.close().is_ok() {
        member.ledger.write_all(format!("stored 0 {id} -\n").as_bytes()).unwrap();
    }
}

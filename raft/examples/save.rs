//! Adds an entry to a Raft log in `./data` each time it runs.

#![forbid(unsafe_code)]

use thalweg_raft::{Entry, HardState, RaftStore};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let engine = thalweg::Engine::open(thalweg::Config::new("./data"))?;
    let log = RaftStore::open(engine.log())?.group(7)?;

    // A hard state is a term, a vote and a commit index. An entry is a term, an index and data.
    let (term, index) = (log.hard_state().term + 1, log.last_index() + 1);
    log.save(Some(HardState::new(term, 3, index)), &[Entry::new(term, index, "hello")])?;
    println!("entry {index} is {:?}", log.entry(index)?.data);
    Ok(engine.close()?)
}

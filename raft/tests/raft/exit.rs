//! A thread uses a Raft log while it exits.

use thalweg::{Config, Engine};
use thalweg_io::exiting::run_then_at_exit;
use thalweg_raft::{Entry, RaftStore};

#[test]
fn an_exiting_thread_saves_and_closes() {
    let directory = tempfile::tempdir().unwrap();
    let config = Config::small(directory.path());
    let open = move || {
        let engine = Engine::open(config.clone()).unwrap();
        (RaftStore::open(engine.log()).unwrap().group(7).unwrap(), engine)
    };
    let (log, engine) = open();
    run_then_at_exit(move || {
        log.save(None, &[Entry::new(1, 1, "running")]).unwrap();
        move || {
            log.save(None, &[Entry::new(1, 2, "exiting")]).unwrap();
            engine.close().unwrap();
        }
    });
    assert_eq!(open().0.last_index(), 2);
}

//! Background reads that run concurrently with commits, like those of a lagging consumer.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;

use thalweg_io::{AlignedBuf, FileId, Reactor};

/// Bytes of one read.
pub const READ_BYTES: u32 = 64 << 10;
/// Reads in flight at once.
const IN_FLIGHT: u8 = 4;
/// The interval between checks for whether the last reads have completed, µs.
const CHECK_INTERVAL_US: u64 = 100;

/// Random reads of a file. They make progress whenever the reactor runs its tasks.
pub(super) struct Reads {
    reactor: Reactor,
    shared: Rc<Shared>,
}

struct Shared {
    is_stopping: Cell<bool>,
    /// The bytes read so far, or the first error.
    read: RefCell<io::Result<u64>>,
}

impl Reads {
    /// Begins to read `file`, whose length is a multiple of [`READ_BYTES`].
    pub(super) fn start(reactor: &Reactor, file: FileId, file_bytes: u64) -> Reads {
        let shared = Rc::new(Shared { is_stopping: Cell::new(false), read: RefCell::new(Ok(0)) });
        for _ in 0..IN_FLIGHT {
            reactor.spawn(read_until_stopped(reactor.clone(), file, file_bytes, shared.clone()));
        }
        Reads { reactor: reactor.clone(), shared }
    }

    /// Stops reading, waits for the reads in flight, and returns the total bytes read.
    ///
    /// # Errors
    /// The first read error.
    pub(super) fn stop(self) -> io::Result<u64> {
        self.shared.is_stopping.set(true);
        while self.reactor.has_tasks() {
            self.reactor.block_on(self.reactor.sleep_us(CHECK_INTERVAL_US));
        }
        self.shared.read.replace(Ok(0))
    }
}

async fn read_until_stopped(reactor: Reactor, file: FileId, file_bytes: u64, shared: Rc<Shared>) {
    let mut buf = AlignedBuf::zeroed(READ_BYTES as usize);
    while !shared.is_stopping.get() {
        let position = reactor.random() % (file_bytes / u64::from(READ_BYTES)) * u64::from(READ_BYTES);
        let (back, result) = reactor.read(file, position, buf).await;
        buf = back;
        let mut read = shared.read.borrow_mut();
        match (result, &mut *read) {
            (Ok(len), Ok(bytes)) => *bytes += len as u64,
            (Err(error), Ok(_)) => *read = Err(error),
            (_, Err(_)) => {}
        }
        if read.is_err() {
            return;
        }
    }
}

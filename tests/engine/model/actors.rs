//! The callers of the flush model: threads and async tasks, with the ways in which programs hold handles.
//! They take turns, so a seed repeats their order.

use std::sync::{Arc, mpsc};

use thalweg_io::sim::SimRandom;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Actor {
    /// A thread that shares the original handles with another, by reference.
    Thread(usize),
    /// A task on thread 0, with its own clones.
    Task(usize),
    /// A task with its own clones, which moves between threads 0 to 2.
    MovingTask,
    /// A task on thread 0 that often appends and flushes through temporary clones of its own.
    CloningTask,
    /// Thread 3, which looks the partitions up for every call.
    LookingUp,
}

const ACTORS: [Actor; 7] = {
    use Actor::{CloningTask, LookingUp, MovingTask, Task, Thread};
    [Thread(0), Thread(1), Task(0), Task(1), MovingTask, CloningTask, LookingUp]
};

/// Who makes a call, and where.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Who {
    pub actor: Actor,
    pub thread: usize,
    /// Whether the handle lasts only for this call.
    pub is_temporary: bool,
}

impl Who {
    pub(super) fn draw(random: &mut SimRandom) -> Who {
        let actor = ACTORS[random.below(ACTORS.len() as u64) as usize];
        let (thread, is_temporary) = match actor {
            Actor::Thread(thread) => (thread, false),
            Actor::Task(_) => (0, false),
            Actor::MovingTask => (random.below(3) as usize, false),
            Actor::CloningTask => (0, random.chance(0.7)),
            Actor::LookingUp => (3, true),
        };
        Who { actor, thread, is_temporary }
    }

    /// The same caller, with a lasting handle if it has one. That is how it resumes.
    pub(super) fn lasting(self) -> Who {
        Who { is_temporary: self.actor == Actor::LookingUp, ..self }
    }
}

type Job = Box<dyn FnOnce() + Send>;

pub(super) struct Actors<H> {
    threads: [mpsc::Sender<Job>; 4],
    /// Each actor's handle of each partition, in the order of `ACTORS`.
    handles: [Arc<Vec<H>>; ACTORS.len()],
    look_up: Box<dyn Fn() -> Vec<H>>,
}

impl<H: Clone + Send + Sync + 'static> Actors<H> {
    /// `look_up` returns a new handle of each partition.
    pub(super) fn new(look_up: impl Fn() -> Vec<H> + 'static) -> Actors<H> {
        let threads = std::array::from_fn(|_| {
            let (sender, jobs) = mpsc::channel::<Job>();
            std::thread::spawn(move || jobs.into_iter().for_each(|job| job()));
            sender
        });
        let originals = Arc::new(look_up());
        let handles = ACTORS.map(|actor| match actor {
            Actor::Thread(_) => originals.clone(),
            _ => Arc::new(originals.to_vec()),
        });
        Actors { threads, handles, look_up: Box::new(look_up) }
    }

    pub(super) fn on<T: Send + 'static>(
        &self,
        thread: usize,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (sender, result) = mpsc::channel();
        self.threads[thread].send(Box::new(move || sender.send(call()).unwrap())).unwrap();
        result.recv().unwrap()
    }

    /// Makes a call on the thread and with the handles of `who`.
    pub(super) fn call<T: Send + 'static>(
        &self,
        who: Who,
        call: impl FnOnce(&[H]) -> T + Send + 'static,
    ) -> T {
        let own = &self.handles[ACTORS.iter().position(|actor| *actor == who.actor).unwrap()];
        let handles = match who.actor {
            Actor::LookingUp => Arc::new((self.look_up)()),
            _ if who.is_temporary => Arc::new(own.to_vec()),
            _ => own.clone(),
        };
        self.on(who.thread, move || call(&handles))
    }
}

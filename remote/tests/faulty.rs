//! A store that fails in all the ways that stores do, as a seed says.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::store::{Failure, Memory, ObjectStore, Operation, StoreError, StoreFuture};

/// How long a new object may be invisible.
const UNSEEN: Duration = Duration::from_millis(20);

/// What becomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It is answered as it should be.
    Well,
    /// The same, but later.
    Slow,
    /// Nothing is done.
    Refused(Failure),
    /// All is done, and nobody hears of it.
    AnswerLost,
    /// Nobody hears of it, and it is done in a while.
    Later,
    /// A bit of what is read is another.
    Damaged,
    /// What is read ends early.
    Short,
    /// What is new is not there yet.
    Unseen,
    /// There is no answer, ever.
    Hangs,
    /// Whoever asks panics. Never by chance.
    Panics,
}

const FATES: [Fate; 9] = [
    Fate::Slow,
    Fate::Refused(Failure::Throttled),
    Fate::Refused(Failure::Unreachable),
    Fate::AnswerLost,
    Fate::Later,
    Fate::Damaged,
    Fate::Short,
    Fate::Unseen,
    Fate::Hangs,
];

/// Objects in memory behind a bad connection.
pub(crate) struct Faulty {
    pub(crate) truth: Memory,
    /// Whether it knows the checksums of its objects, as S3 does.
    pub(crate) attests: AtomicBool,
    percent: AtomicU32,
    random: Mutex<fastrand::Rng>,
    /// What becomes of the next requests of a kind for names that begin so: before any chance.
    planned: Mutex<Vec<(Operation, &'static str, Fate)>>,
    made: Mutex<BTreeMap<String, Instant>>,
}

impl Faulty {
    pub(crate) fn new(seed: u64) -> Arc<Hooked<Faulty>> {
        let truth = Memory::default();
        let faulty = Faulty {
            truth: truth.clone(),
            attests: false.into(),
            percent: 0.into(),
            random: Mutex::new(fastrand::Rng::with_seed(seed)),
            planned: Mutex::default(),
            made: Mutex::default(),
        };
        Hooked::new(Arc::new(truth), faulty)
    }

    /// From now on so many requests of a hundred fail.
    pub(crate) fn fail(&self, percent: u32) {
        self.percent.store(percent, Ordering::Relaxed);
    }

    pub(crate) fn plan(&self, fates: &[(Operation, &'static str, Fate)]) {
        self.planned.lock().unwrap().extend(fates);
    }

    pub(crate) fn clear_plan(&self) {
        self.planned.lock().unwrap().clear();
    }

    /// How many of the planned fates have met no request yet.
    pub(crate) fn still_planned(&self) -> usize {
        self.planned.lock().unwrap().len()
    }

    fn fate(&self, operation: Operation, name: &str) -> Fate {
        let mut planned = self.planned.lock().unwrap();
        let next = planned.iter().position(|(of, prefix, _)| *of == operation && name.starts_with(prefix));
        if let Some(at) = next {
            return planned.remove(at).2;
        }
        let mut random = self.random.lock().unwrap();
        if random.u32(0..100) < self.percent.load(Ordering::Relaxed) {
            FATES[random.usize(..FATES.len())]
        } else {
            Fate::Well
        }
    }

    fn random(&self, below: u64) -> u64 {
        self.random.lock().unwrap().u64(..below.max(1))
    }

    fn spoil(&self, fate: Fate, bytes: Bytes) -> Bytes {
        let at = self.random(bytes.len() as u64) as usize;
        match fate {
            Fate::Short => bytes.slice(..at),
            Fate::Damaged if !bytes.is_empty() => {
                let mut bytes = bytes.to_vec();
                bytes[at] ^= 1 << self.random(8);
                bytes.into()
            }
            _ => bytes,
        }
    }
}

impl Hook for Faulty {
    fn url(&self) -> Option<&str> {
        Some("faulty:")
    }

    fn attests(&self) -> bool {
        self.attests.load(Ordering::Relaxed)
    }

    async fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        let (name, fate) = (request.name, self.fate(request.operation, request.name));
        match (fate, request.body.clone()) {
            (Fate::Slow, _) => tokio::time::sleep(Duration::from_millis(self.random(20))).await,
            (Fate::Refused(failure), _) => return Err(request.error(failure)),
            (Fate::Hangs, _) => std::future::pending().await,
            (Fate::Panics, _) => panic!("a mistake that a test wants"),
            (Fate::Later, Some(bytes)) => {
                let (truth, name, pause) = (self.truth.clone(), name.to_owned(), self.random(100));
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(pause)).await;
                    truth.create(&name, bytes).await
                });
                return std::future::pending().await;
            }
            (Fate::Unseen, _)
                if self.made.lock().unwrap().get(name).is_some_and(|at| at.elapsed() < UNSEEN) =>
            {
                return Err(request.error(Failure::NotFound));
            }
            _ => {}
        }
        let mut response = send.await?;
        if request.body.is_some() {
            self.made.lock().unwrap().insert(name.to_owned(), Instant::now());
        }
        if fate == Fate::AnswerLost {
            return Err(request.error(Failure::Unreachable));
        }
        if let Some(bytes) = (&mut response as &mut dyn Any).downcast_mut::<Bytes>() {
            *bytes = self.spoil(fate, bytes.clone());
        }
        Ok(response)
    }
}

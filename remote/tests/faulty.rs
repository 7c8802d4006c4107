//! A store that fails in all the ways that stores do, as a seed says.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use thalweg_remote::store::{
    Created, Failure, Memory, Multipart, ObjectInfo, ObjectStore, Operation, StoreError, StoreFuture,
};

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
    pub(crate) fn new(seed: u64) -> Arc<Faulty> {
        Arc::new(Faulty {
            truth: Memory::default(),
            attests: false.into(),
            percent: 0.into(),
            random: Mutex::new(fastrand::Rng::with_seed(seed)),
            planned: Mutex::default(),
            made: Mutex::default(),
        })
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

    /// Does what was asked, or not: `work` has not begun.
    async fn meet<T>(
        &self,
        fate: Fate,
        operation: Operation,
        name: &str,
        work: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let failed = |failure| StoreError {
            store: "faulty:".to_owned(),
            operation,
            name: name.to_owned(),
            failure,
            reason: "a fault that a test wants".to_owned(),
        };
        match fate {
            Fate::Slow => tokio::time::sleep(Duration::from_millis(self.random(20))).await,
            Fate::Refused(failure) => return Err(failed(failure)),
            Fate::Hangs => std::future::pending().await,
            Fate::Panics => panic!("a mistake that a test wants"),
            Fate::AnswerLost => {
                work.await?;
                return Err(failed(Failure::Unreachable));
            }
            Fate::Unseen if self.made.lock().unwrap().get(name).is_some_and(|at| at.elapsed() < UNSEEN) => {
                return Err(failed(Failure::NotFound));
            }
            _ => {}
        }
        work.await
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

impl ObjectStore for Faulty {
    fn url(&self) -> &str {
        "faulty:"
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created> {
        Box::pin(async move {
            let fate = self.fate(Operation::Create, name);
            if fate == Fate::Later {
                let (truth, name, pause) = (self.truth.clone(), name.to_owned(), self.random(100));
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(pause)).await;
                    truth.create(&name, bytes).await
                });
                return std::future::pending().await;
            }
            let work = async {
                let created = self.truth.create(name, bytes).await?;
                self.made.lock().unwrap().insert(name.to_owned(), Instant::now());
                Ok(created)
            };
            self.meet(fate, Operation::Create, name, work).await
        })
    }

    fn enforces_conditional_create(&self) -> StoreFuture<'_, bool> {
        let fate = self.fate(Operation::Create, "trial/");
        Box::pin(self.meet(fate, Operation::Create, "trial/", self.truth.enforces_conditional_create()))
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes> {
        Box::pin(async move {
            let fate = self.fate(Operation::Get, name);
            let got = self.meet(fate, Operation::Get, name, self.truth.get(name)).await?;
            Ok(self.spoil(fate, got))
        })
    }

    fn attest<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<(u64, u32)>> {
        Box::pin(async move {
            if !self.attests.load(Ordering::Relaxed) {
                return Ok(None);
            }
            let fate = self.fate(Operation::Info, name);
            let found = self.spoil(fate, self.meet(fate, Operation::Info, name, self.truth.get(name)).await?);
            Ok(Some((found.len() as u64, crc32c::crc32c(&found))))
        })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        Box::pin(async move {
            let work = self.truth.get_range(name, range);
            let fate = self.fate(Operation::GetRange, name);
            let got = self.meet(fate, Operation::GetRange, name, work).await?;
            Ok(self.spoil(fate, got))
        })
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        Box::pin(async move {
            let fate = self.fate(Operation::Info, name);
            match self.meet(fate, Operation::Info, name, self.truth.info(name)).await {
                Err(error) if error.failure == Failure::NotFound => Ok(None),
                found => found,
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        Box::pin(async move {
            let work = self.truth.list(prefix, after, max);
            self.meet(self.fate(Operation::List, prefix), Operation::List, prefix, work).await
        })
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        Box::pin(async move {
            let fate = self.fate(Operation::Multipart, name);
            self.meet(fate, Operation::Multipart, name, self.truth.multipart(name, step)).await
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            let fate = self.fate(Operation::Delete, name);
            self.meet(fate, Operation::Delete, name, self.truth.delete(name)).await
        })
    }
}

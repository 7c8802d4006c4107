//! A named, durable cursor.

use std::sync::Arc;

use pyo3::prelude::*;
use thalweg::{Log, Offset};
use thalweg_c::handles::PartitionHandle;
use thalweg_c::read_only::ReadOnlyLog;
use thalweg_c::status::{Failure, Status};
use thalweg_io::fork::ProcessLocal;
use thalweg_remote::subscriptions::{self, LogError};

use crate::background::spawn;
use crate::operation::Operation;
use crate::owner::{Owner, open_cursors};

enum Cursor {
    Writer(ProcessLocal<subscriptions::Subscription>, Log),
    ReadOnly { log: Arc<ReadOnlyLog>, partition: Arc<str>, name: String },
}

#[pyclass(frozen)]
pub(crate) struct Subscription(Cursor);

fn failure(log: &Log, error: LogError) -> Failure {
    match (error, log.ended()) {
        (error @ LogError::BadName(_), _) => Failure::new(Status::Invalid, error),
        (error @ (LogError::BeyondEnd { .. } | LogError::MissedTombstones { .. }), _) => {
            Failure::new(Status::OutOfRange, error)
        }
        // A subscription cannot tell a closed log from a deleted partition.
        (_, Some(ended)) => ended.into(),
        (LogError::Fetch(error), _) => error.into(),
        (error, _) => Failure::new(Status::Storage, error),
    }
}

impl Subscription {
    pub(crate) fn open(owner: &Owner, partition: &PartitionHandle, name: &str) -> Result<Self, Failure> {
        if let PartitionHandle::ReadOnly(log, partition, _) = partition.clone() {
            return Ok(Subscription(Cursor::ReadOnly { log, partition, name: name.into() }));
        }
        let (cursors, log) = owner.cursors()?;
        let cursor = ProcessLocal::new(cursors.subscription(name, partition.writer()?));
        Ok(Subscription(Cursor::Writer(cursor, log)))
    }

    fn start<T: 'static, U>(
        &self,
        request: impl FnOnce(&subscriptions::Subscription) -> subscriptions::Operation<T> + Send + 'static,
        convert: fn(T) -> U,
    ) -> Operation
    where
        U: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        match &self.0 {
            Cursor::Writer(cursor, log) => {
                let (request, log) = (request(cursor), log.clone());
                Operation::start(async move { request.await.map(convert).map_err(|it| failure(&log, it)) })
            }
            // Cursors need an engine, which locks the writer out. So it is open for one request only.
            Cursor::ReadOnly { log, partition, name } => {
                let (log, partition, name) = (log.clone(), partition.clone(), name.clone());
                Operation::start(spawn(move || {
                    let engine = log.open_engine()?;
                    let cursor = open_cursors(&engine)?.subscription(&name, &engine.partition(&partition)?);
                    request(&cursor).wait().map(convert).map_err(|error| failure(&engine, error))
                }))
            }
        }
    }
}

#[pymethods]
impl Subscription {
    fn position(&self) -> Operation {
        self.start(|cursor| cursor.position(), |position| position.map(|offset| offset.0))
    }

    fn lag(&self) -> Operation {
        self.start(|cursor| cursor.lag(), |lag| lag)
    }

    fn checkpoint(&self, offset: u64) -> Operation {
        self.start(move |cursor| cursor.checkpoint(Offset(offset)), |position| position.0)
    }

    fn seek(&self, offset: u64) -> Operation {
        self.start(move |cursor| cursor.seek(Offset(offset)), drop)
    }

    fn delete(&self) -> Operation {
        self.start(|cursor| cursor.delete(), drop)
    }
}

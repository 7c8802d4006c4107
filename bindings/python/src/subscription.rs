//! A named, durable cursor.

use std::sync::Arc;

use pyo3::prelude::*;
use thalweg::{Log, Offset, ReadFrom};
use thalweg_c::handles::PartitionHandle;
use thalweg_c::read_only::ReadOnlyLog;
use thalweg_c::status::{Failure, Status};
use thalweg_c::stream::RecordStream;
use thalweg_io::fork::ProcessLocal;
use thalweg_remote::subscriptions::{self, LogError};

use crate::background::spawn;
use crate::operation::Operation;
use crate::owner::{Owner, open_cursors};
use crate::reader::{Place, Reader, read_from};
use crate::values::raise;

enum Cursor {
    Writer(ProcessLocal<subscriptions::Subscription>, Log),
    ReadOnly { log: Arc<ReadOnlyLog>, partition: Arc<str>, name: String },
}

#[pyclass(frozen)]
pub(crate) struct Subscription {
    cursor: Cursor,
    partition: PartitionHandle,
    owner: Arc<Owner>,
}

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
    pub(crate) fn open(owner: Arc<Owner>, partition: PartitionHandle, name: &str) -> Result<Self, Failure> {
        let cursor = if let PartitionHandle::ReadOnly(log, partition, _) = partition.clone() {
            Cursor::ReadOnly { log, partition, name: name.into() }
        } else {
            let (cursors, log) = owner.cursors()?;
            Cursor::Writer(ProcessLocal::new(cursors.subscription(name, partition.writer()?)), log)
        };
        Ok(Subscription { cursor, partition, owner })
    }

    fn start<T: 'static, U>(
        &self,
        request: impl FnOnce(&subscriptions::Subscription) -> subscriptions::Operation<T> + Send + 'static,
        convert: impl FnOnce(T) -> Result<U, Failure> + Send + 'static,
    ) -> Operation
    where
        U: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        match &self.cursor {
            Cursor::Writer(cursor, log) => {
                let (request, log) = (request(cursor), log.clone());
                Operation::start(async move { convert(request.await.map_err(|it| failure(&log, it))?) })
            }
            // Cursors need an engine, which locks the writer out. So it is open for one request only.
            Cursor::ReadOnly { log, partition, name } => {
                let (log, partition, name) = (log.clone(), partition.clone(), name.clone());
                Operation::start(spawn(move || {
                    let engine = log.open_engine()?;
                    let cursor = open_cursors(&engine)?.subscription(&name, &engine.partition(&partition)?);
                    convert(request(&cursor).wait().map_err(|error| failure(&engine, error))?)
                }))
            }
        }
    }
}

#[pymethods]
impl Subscription {
    fn read(&self, until: Option<Place>, follow: bool) -> PyResult<Operation> {
        let (until, partition) = (until.map(read_from).transpose()?, self.partition.clone());
        if matches!(until, Some(ReadFrom::Timestamp(_))) {
            return Err(raise(Failure::new(Status::Invalid, "a subscription cannot end at a time")));
        }
        let owner = self.owner.clone();
        let open = move |(reader, position): (thalweg::Reader, Option<Offset>)| {
            let stream = match &partition {
                PartitionHandle::Writer(own) => RecordStream::own(own.readable()?, reader, follow),
                // The engine that has checked the position still keeps writers out.
                PartitionHandle::ReadOnly(..) => {
                    partition.read(position.map_or(ReadFrom::Earliest, ReadFrom::Offset), follow)?
                }
            };
            Reader::new(stream, until, Some(owner))
        };
        let request = |cursor: &subscriptions::Subscription| {
            let (reader, position) = (cursor.reader(), cursor.position());
            subscriptions::Operation::new(async { Ok((reader.await?, position.await?)) })
        };
        Ok(self.start(request, open))
    }

    fn position(&self) -> Operation {
        self.start(|cursor| cursor.position(), |position| Ok(position.map(|offset| offset.0)))
    }

    fn lag(&self) -> Operation {
        self.start(|cursor| cursor.lag(), Ok)
    }

    fn checkpoint(&self, offset: u64) -> Operation {
        self.start(move |cursor| cursor.checkpoint(Offset(offset)), |position| Ok(position.0))
    }

    fn seek(&self, offset: u64) -> Operation {
        self.start(move |cursor| cursor.seek(Offset(offset)), Ok)
    }

    fn delete(&self) -> Operation {
        self.start(|cursor| cursor.delete(), Ok)
    }
}

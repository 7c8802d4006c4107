//! A named, durable cursor.

use pyo3::prelude::*;
use thalweg::{Log, Offset};
use thalweg_c::status::{Failure, Status};
use thalweg_io::fork::ProcessLocal;
use thalweg_remote::subscriptions::{self, LogError};

use crate::operation::Operation;

#[pyclass(frozen)]
pub(crate) struct Subscription {
    pub(crate) cursor: ProcessLocal<subscriptions::Subscription>,
    pub(crate) log: Log,
}

fn failure(log: &Log, error: LogError) -> Failure {
    match (error, log.ended()) {
        (error @ LogError::BadName(_), _) => Failure::new(Status::Invalid, error),
        (error @ LogError::BeyondEnd { .. }, _) => Failure::new(Status::OutOfRange, error),
        // A subscription cannot tell a closed log from a deleted partition.
        (_, Some(ended)) => ended.into(),
        (LogError::Fetch(error), _) => error.into(),
        (error, _) => Failure::new(Status::Storage, error),
    }
}

impl Subscription {
    fn start<T: 'static, U>(&self, request: subscriptions::Operation<T>, convert: fn(T) -> U) -> Operation
    where
        U: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let log = self.log.clone();
        Operation::start(async move { request.await.map(convert).map_err(|error| failure(&log, error)) })
    }
}

#[pymethods]
impl Subscription {
    fn position(&self) -> Operation {
        self.start(self.cursor.position(), |position| position.map(|offset| offset.0))
    }

    fn lag(&self) -> Operation {
        self.start(self.cursor.lag(), |lag| lag)
    }

    fn checkpoint(&self, offset: u64) -> Operation {
        self.start(self.cursor.checkpoint(Offset(offset)), |position| position.0)
    }

    fn seek(&self, offset: u64) -> Operation {
        self.start(self.cursor.seek(Offset(offset)), drop)
    }

    fn delete(&self) -> Operation {
        self.start(self.cursor.delete(), drop)
    }
}

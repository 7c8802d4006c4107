//! One process's connection to the store: slow, faulty, and sometimes paused.

use std::any::Any;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::store::{Failure, Hook, Memory, ObjectStore, Operation, Request, StoreError, StoreFuture};

pub(super) fn ms(range: Range<u64>) -> Duration {
    Duration::from_millis(fastrand::u64(range))
}

pub(super) struct Link {
    pub bucket: Memory,
    pub fault_percent: Arc<AtomicU32>,
    pub is_paused: watch::Sender<bool>,
}

impl Link {
    async fn travel(&self) {
        sleep(ms(2..30)).await;
        let _ = self.is_paused.subscribe().wait_for(|is_paused| !is_paused).await;
    }

    fn is_faulty(&self) -> bool {
        fastrand::u32(..100) < self.fault_percent.load(Ordering::Relaxed)
    }
}

impl Hook for Link {
    async fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if request.is_trial() {
            return send.await;
        }
        if let Some(bytes) = request.body.clone()
            && fastrand::u32(..4) == 0
            && self.is_faulty()
        {
            // It arrives long after its sender has given up, or has died.
            let (bucket, name) = (self.bucket.clone(), request.name.to_owned());
            tokio::spawn(async move {
                sleep(ms(100..8000)).await;
                bucket.create(&name, bytes).await
            });
            return std::future::pending().await;
        }
        self.travel().await;
        let fault = if self.is_faulty() { fastrand::u32(..6) } else { u32::MAX };
        match fault {
            0 => return Err(request.error(Failure::Other)),
            1 => return Err(request.error(Failure::Throttled)),
            2 => std::future::pending().await,
            3 => sleep(ms(100..900)).await,
            4 if matches!(request.operation, Operation::Get | Operation::GetRange) => {
                return Err(request.error(Failure::NotFound));
            }
            _ => {}
        }
        let response = send.await;
        self.travel().await;
        if fault == 5 { Err(request.error(Failure::Unreachable)) } else { response }
    }
}

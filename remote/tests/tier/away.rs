//! A store that is out of reach at times.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::store::{Failure, Memory, StoreError, StoreFuture};

pub(crate) struct Away {
    url: &'static str,
    away: AtomicBool,
}

impl Away {
    pub(crate) fn at(url: &'static str) -> Arc<Hooked<Away>> {
        Hooked::new(Arc::new(Memory::default()), Away { url, away: AtomicBool::new(false) })
    }

    pub(crate) fn go(&self, away: bool) {
        self.away.store(away, Ordering::Relaxed);
    }
}

impl Hook for Away {
    fn url(&self) -> Option<&str> {
        Some(self.url)
    }

    async fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if self.away.load(Ordering::Relaxed) { Err(request.error(Failure::Unreachable)) } else { send.await }
    }
}

//! All hosts as one type, so that each case is compiled once and not once per host.

use std::pin::{Pin, pin};

use thalweg::detail::RecoveryReport;
use thalweg::{Config, Log, OpenError};
use thalweg_tests::{Host, Owned, Sim, Threads, TokioUring};

pub(crate) enum AnyHost {
    Owned(Owned),
    Threads(Threads),
    Sim(Sim),
    TokioUring(TokioUring),
    #[cfg(feature = "glommio")]
    Glommio(thalweg_tests::Glommio),
}

macro_rules! forward {
    ($any:ident.$($call:tt)+) => {
        match $any {
            AnyHost::Owned(host) => host.$($call)+,
            AnyHost::Threads(host) => host.$($call)+,
            AnyHost::Sim(host) => host.$($call)+,
            AnyHost::TokioUring(host) => host.$($call)+,
            #[cfg(feature = "glommio")]
            AnyHost::Glommio(host) => host.$($call)+,
        }
    };
}

impl AnyHost {
    async fn drive_any(&mut self, future: Pin<&mut dyn Future<Output = ()>>) {
        forward!(self.drive(future).await);
    }
}

impl Host for AnyHost {
    fn config(&mut self) -> &mut Config {
        forward!(self.config())
    }

    async fn try_open(&mut self) -> Result<(), OpenError> {
        forward!(self.try_open().await)
    }

    fn log(&self) -> Log {
        forward!(self.log())
    }

    fn reports(&self) -> Vec<RecoveryReport> {
        forward!(self.reports())
    }

    async fn drive<F: Future>(&mut self, future: F) -> F::Output {
        let mut output = None;
        self.drive_any(pin!(async { output = Some(future.await) })).await;
        output.expect("the future has resolved")
    }

    async fn pause(&mut self, ms: u64) {
        forward!(self.pause(ms).await);
    }

    async fn close(&mut self) {
        forward!(self.close().await);
    }

    async fn crash(&mut self) {
        forward!(self.crash().await);
    }

    fn files(&self) -> Vec<(String, u64)> {
        forward!(self.files())
    }

    fn is_real(&self) -> bool {
        forward!(self.is_real())
    }
}

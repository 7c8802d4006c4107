//! What a node tells the controller about itself: that it has started, and how far its checkpoints reach.

use std::time::Duration;

use crate::controller::Request;
use crate::image::Registration;
use crate::replication::context::Context;

pub(super) struct Registrar {
    registration: Registration,
    /// When the last request to register was sent, and the incarnation that it replaces.
    sent: Option<(Duration, Option<u64>)>,
    report_at: Duration,
}

impl Registrar {
    pub(super) fn new(registration: Registration) -> Registrar {
        Registrar { registration, sent: None, report_at: Duration::ZERO }
    }

    /// Once the node is registered, its incarnation before this one.
    pub(super) fn predecessor(&self) -> Option<u64> {
        self.sent?.1
    }

    /// Asks to be registered, unless such a request is on its way.
    pub(super) fn register(&mut self, context: &mut Context) {
        let node = context.own.node;
        let replaces = context.image.incarnation(node);
        let is_sent = self.sent.is_some_and(|(at, of)| of == replaces && !context.is_overdue(at));
        let Some(checkpoint) = context.node.checkpoints().end().filter(|_| !is_sent) else { return };
        let registration = self.registration.clone();
        context.requests.push(match checkpoint {
            0 => Request::Register { node, registration, replaces },
            _ => Request::Rejoin { node, registration, replaces, checkpoint },
        });
        self.sent = Some((context.now, replaces));
    }

    /// Reports the end of the checkpoints, if the metadata is behind it. Returns when to call again.
    pub(super) fn report(&mut self, context: &mut Context) -> Option<Duration> {
        let (node, incarnation) = (context.own.node, context.own.incarnation);
        let known = context.image.nodes.get(&node)?.checkpoint;
        let checkpoint = context.node.checkpoints().end().filter(|end| *end > known)?;
        if context.now >= self.report_at {
            context.requests.push(Request::ReportCheckpoint { node, incarnation, checkpoint });
            self.report_at = context.now + context.config.report_interval;
        }
        Some(self.report_at)
    }
}

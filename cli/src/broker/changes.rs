//! A command that fails after it has changed something says what that was.

use thalweg_broker::client::ClientError;

use crate::broker::hints::explain;
use crate::terminal::output::remark;

/// The steps that a command has completed, as clauses such as "node 4 was added".
#[derive(Default)]
pub(crate) struct Changes(Vec<String>);

impl Changes {
    pub(crate) fn push(&mut self, clause: String) {
        self.0.push(clause);
    }

    /// Puts them before the error of a later step.
    pub(crate) fn before(&self, error: anyhow::Error) -> anyhow::Error {
        if self.0.is_empty() { error } else { error.context(format!("{}, but then", self.0.join(" and "))) }
    }
}

/// The results of a request whose parts succeed or fail separately. Each error names its part.
pub(crate) struct Outcomes<T> {
    pub(crate) done: Vec<T>,
    failed: Vec<ClientError>,
}

impl<T> Default for Outcomes<T> {
    fn default() -> Outcomes<T> {
        Outcomes { done: Vec::new(), failed: Vec::new() }
    }
}

impl<T> Outcomes<T> {
    pub(crate) fn push(&mut self, result: Result<T, ClientError>) {
        match result {
            Ok(part) => self.done.push(part),
            Err(error) => self.failed.push(error),
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.failed.is_empty()
    }

    /// Reports every part that has failed. `what` follows a count, as in "2 of 3 rules were added".
    pub(crate) fn check(mut self, what: &str) -> anyhow::Result<()> {
        let (done, all) = (self.done.len(), self.done.len() + self.failed.len());
        let Some(last) = self.failed.pop() else { return Ok(()) };
        self.failed.iter().for_each(|error| remark(format_args!("error: {error}")));
        let error = anyhow::Error::from(last);
        Err(explain(if done == 0 { error } else { error.context(format!("only {done} of {all} {what}")) }))
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::ResponseError;

    use super::*;
    use crate::broker::Checked;
    use crate::terminal::errors::parts;

    #[test]
    fn an_error_says_what_was_changed_before_it_and_what_may_have_been() {
        let outcome = |error: ResponseError| {
            let mut outcomes = Outcomes::default();
            outcomes.push(Ok(()));
            outcomes.push(Checked(error.code(), None).or_not("b", "added"));
            let mut changes = Changes::default();
            changes.push("a was set".to_owned());
            parts(&changes.before(outcomes.check("were added").unwrap_err())).0
        };
        let start = "a was set, but then: only 1 of 2 were added: b";
        assert!(outcome(ResponseError::InvalidRequest).starts_with(&format!("{start} was not added")));
        assert!(outcome(ResponseError::RequestTimedOut).starts_with(&format!("{start} may have been added")));
    }
}

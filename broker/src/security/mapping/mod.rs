//! Kafka's `ssl.principal.mapping.rules`, from a client certificate's subject to a user name.

mod pattern;
mod rules;
mod subject;
#[cfg(test)]
mod tests;

pub(super) use rules::MappingRules;

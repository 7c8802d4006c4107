//! From a client's certificate to its principal: the subject as Java writes it, and then Kafka's
//! `ssl.principal.mapping.rules`.
//!
//! Releases up to 0.1.1 spelled some subjects differently, so such a client also has a *former name*, which
//! ACLs, super users and quotas match too. It is computed from the certificate, never by translating a name,
//! and so gives a client only what that certificate had before. Both spellings escape every separator, so
//! neither can name another subject.

mod pattern;
mod rules;
mod subject;
#[cfg(test)]
mod tests;

pub(super) use rules::MappingRules;

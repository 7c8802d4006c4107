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

pub(crate) use rules::MappingRules;

use crate::config::{ConfigError, SecurityConfig};

/// Parses `security.principal_mapping_rules`.
pub(crate) fn mapping_rules(config: &SecurityConfig) -> Result<MappingRules, ConfigError> {
    let Some(text) = &config.principal_mapping_rules else { return Ok(MappingRules::default()) };
    let rules = MappingRules::parse(text);
    rules.map_err(|reason| ConfigError::new("security.principal_mapping_rules", text, reason))
}

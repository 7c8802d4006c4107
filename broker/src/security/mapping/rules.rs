//! A list of rules, of which the first that matches gives the user name.

use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::name::Name;

use super::pattern::Substitution;
use super::subject::{former_rfc_2253, rfc_2253};
use crate::session::{Identity, Principal};

const SYNTAX: &str =
    "expected DEFAULT, or RULE:pattern/replacement/ and an optional L or U, with commas between rules";

/// Without any rule, the subject is the name, as with `DEFAULT`.
#[derive(Default)]
pub(crate) struct MappingRules(Vec<Rule>);

struct Rule {
    /// `None` keeps the subject.
    substitution: Option<Substitution>,
    change_case: fn(&str) -> String,
}

impl MappingRules {
    pub(crate) fn parse(mut text: &str) -> Result<MappingRules, String> {
        let mut rules = Vec::new();
        loop {
            text = text.trim_start_matches(|it: char| it == ',' || it.is_whitespace());
            if text.is_empty() && !rules.is_empty() {
                return Ok(MappingRules(rules));
            }
            let (rule, rest) =
                Rule::parse(text).map_err(|reason| format!("rule {}: {reason}", rules.len() + 1))?;
            rules.push(rule);
            text = rest;
        }
    }

    /// The names of a certificate in DER. After an error the client must not be served.
    pub(crate) fn identify(&self, certificate: &[u8]) -> Result<Identity, String> {
        let certificate = Certificate::from_der(certificate)
            .map_err(|error| format!("cannot read the client's certificate: {error}"))?;
        self.identify_subject(certificate.tbs_certificate().subject())
    }

    pub(super) fn identify_subject(&self, subject: &Name) -> Result<Identity, String> {
        let name = self.name(&rfc_2253(subject))?;
        let former = if self.0.is_empty() { subject.to_string() } else { former_rfc_2253(subject) };
        // A name that a rule has made of the former spelling might be another user's.
        let has_former = former != name && self.name(&former).is_ok_and(|mapped| mapped == former);
        Ok(Identity {
            principal: Principal::user(&name),
            former: has_former.then(|| Principal::user(&former)),
        })
    }

    pub(super) fn name(&self, subject: &str) -> Result<String, String> {
        let refused =
            |what: &str| format!("security.principal_mapping_rules has {what} for the subject {subject:?}");
        let matched = self.0.iter().find_map(|rule| match &rule.substitution {
            Some(substitution) => Some((rule, Some(substitution.apply(subject)?))),
            None => Some((rule, None)),
        });
        match matched {
            Some((rule, Some(name))) => {
                let name =
                    str::from_utf8(&name).ok().filter(|it| !it.is_empty() && !it.contains(char::is_control));
                name.map(rule.change_case).ok_or_else(|| refused("an empty or unprintable result"))
            }
            None if !self.0.is_empty() => Err(refused("no rule")),
            _ if subject.is_empty() => Err("the client's certificate has an empty subject".to_owned()),
            _ => Ok(subject.to_owned()),
        }
    }
}

impl Rule {
    /// Reads the first rule, and returns the rest.
    fn parse(text: &str) -> Result<(Rule, &str), String> {
        let (substitution, rest) = match text.strip_prefix("RULE:") {
            Some(rest) => {
                let (pattern, rest) = split_at_slash(rest).ok_or(SYNTAX)?;
                let (replacement, rest) = split_at_slash(rest).ok_or(SYNTAX)?;
                (Some(Substitution::new(pattern, replacement)?), rest)
            }
            None => (None, text.strip_prefix("DEFAULT").ok_or(SYNTAX)?),
        };
        let (flag, rest) = rest.split_once(',').unwrap_or((rest, ""));
        let change_case: fn(&str) -> String = match (flag.trim_end(), &substitution) {
            ("", _) => str::to_owned,
            ("L", Some(_)) => str::to_lowercase,
            ("U", Some(_)) => str::to_uppercase,
            _ => return Err(SYNTAX.to_owned()),
        };
        Ok((Rule { substitution, change_case }, rest))
    }
}

/// Splits at the first slash that no backslash escapes.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|character: char| {
        let is_end = character == '/' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_end
    })
}

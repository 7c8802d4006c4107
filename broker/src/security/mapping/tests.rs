use x509_cert::der::Decode;
use x509_cert::name::Name;

use super::MappingRules;
use crate::session::Principal;

fn name(rules: &str, subject: &str) -> Result<String, String> {
    MappingRules::parse(rules)?.name(subject)
}

#[test]
fn the_first_rule_that_matches_the_whole_subject_applies() {
    let rules =
        " ,RULE:OU=Apps/part/, RULE:^CN=(.*?),OU=Apps.*$/$1/L ,,\n RULE:^CN=(.*),O=(.*)$/$1@$2/U,DEFAULT, ";
    assert_eq!(name(rules, "CN=Billing,OU=Apps,O=Example").unwrap(), "billing");
    assert_eq!(name(rules, "CN=Zoë,O=Example").unwrap(), "ZOË@EXAMPLE");
    assert_eq!(name(rules, "OU=Apps,O=Example").unwrap(), "OU=Apps,O=Example");
}

#[test]
fn patterns_and_replacements_mean_what_they_do_in_kafka() {
    for (rules, subject, want) in [
        (r"RULE:.*/x/", r"CN=a", r"xx"),
        (r"RULE:CN=(.*?)/$1-/", r"CN=ab", r"-ab"),
        (r"RULE:CN=(.)(x)?/$1$2$12$7\$$0/", r"CN=a", r"aa2$7$CN=a"),
        (r"RULE:CN=(?<host>[\w.]+)\s\d+\b/${host}/", r"CN=a.b 12", r"a.b"),
        (r"RULE:CN=(\w+)/ascii/,RULE:CN=(.{3})/$1/", r"CN=Zoë", r"Zoë"),
        (r"RULE:CN=([a-zäö*+]+)\W/$1/", r"CN=märzé", r"märz"),
        (r"RULE:(?i)^cn=([^,]+),o=\w+$/$1/", r"CN=Zoë,O=X", r"Zoë"),
        (r"RULE:CN=(.*)\/(.*)/$2\/$1,DEFAULT/", r"CN=a/b", r"b/a,DEFAULT"),
        (r"RULE:CN=((?:\\.|[^,])+),.*/$1\\/", r"CN=Doe\, Jo,O=X", r"Doe\, Jo\"),
        (r"RULE:CN\=\\\<(.*)/$1/", r"CN=\<a", r"a"),
        (r"RULE://,DEFAULT", r"CN=a", r"CN=a"),
    ] {
        assert_eq!(name(rules, subject).as_deref(), Ok(want), "{rules}");
    }
}

#[test]
fn invalid_rules_and_subjects_without_a_name_are_refused() {
    for (rules, reason) in [
        (" , ", "rule 1: expected"),
        ("Default", "rule 1: expected"),
        ("DEFAULTL", "rule 1: expected"),
        ("DEFAULT,RULE:(.*)/$1", "rule 2: expected"),
        ("RULE:(.*)/$1/LU", "expected"),
        ("RULE:(.*)/$1/ DEFAULT", "commas"),
        ("RULE:a)(b/x/", "unopened group"),
        ("RULE:(?!a).*/x/", "look-around"),
        ("RULE:.*+a/x/", "possessive"),
        (r"RULE:\p{L}/x/", r"\p is not supported"),
        ("RULE:.*/$1/", "names no group"),
        ("RULE:(.*)/${name}/", "names no group"),
        ("RULE:(.*)/$/", "names no group"),
        ("RULE:O=.*/x/", "no rule for the subject \"CN=a\""),
        ("RULE:CN=a(.*)/$1/,DEFAULT", "empty"),
    ] {
        let error = name(rules, "CN=a").unwrap_err();
        assert!(error.contains(reason), "{rules}: {error}");
    }
}

#[test]
fn subjects_are_written_as_java_writes_them() {
    for line in include_str!("../../../tests/golden/subjects.txt").lines().filter(|it| !it.starts_with('#')) {
        let (hex, want) = line.split_once(' ').unwrap();
        let der = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
        let subject = Name::from_der(&der.collect::<Vec<_>>()).unwrap();
        let want = Principal::user(&serde_json::from_str::<String>(want).unwrap());
        for rules in [MappingRules::default(), MappingRules::parse("DEFAULT").unwrap()] {
            assert_eq!(rules.identify_subject(&subject).unwrap().principal, want);
        }
    }
}

/// It also pins the spelling of x509-cert, on which stored ACLs depend.
#[test]
fn a_former_name_is_the_subject_as_an_earlier_release_wrote_it() {
    let (email, utf16) = ("1.2.840.113549.1.9.1=#1603614062,CN=a", "CN=#1e020061");
    for (rules, subject, want) in [
        (None, "CN=a,O=b", None),
        (None, email, Some("EMAIL=a@b,CN=a")),
        (None, "2.5.4.5=#130131,2.5.4.12=#0c0161,2.5.4.4=#0c0162", Some("SERIALNUMBER=1,TITLE=a,SN=b")),
        (None, r"CN=a\,OU\=b\#", Some(r"CN=a\,OU=b#")),
        (None, "CN=#0c03610962", Some(r"CN=a\09b")),
        (None, utf16, Some("2.5.4.3=#1e020061")),
        (Some("DEFAULT"), email, None),
        (Some("DEFAULT"), utf16, Some(utf16)),
        (Some("RULE:CN=a/guest/,RULE:.+/staff/"), utf16, None),
    ] {
        let rules = rules.map(|it| MappingRules::parse(it).unwrap()).unwrap_or_default();
        let identity = rules.identify_subject(&subject.parse().unwrap()).unwrap();
        assert_eq!(identity.former, want.map(Principal::user), "{subject}");
    }
}

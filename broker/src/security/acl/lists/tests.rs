use proptest::prelude::*;

use super::*;
use crate::security::access::Resource;
use crate::security::acl::Coded;

const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

fn alice() -> Identity {
    crate::session::Principal::user("alice").into()
}

/// Reads `allow alice read topic orders*`; the principal, the operation and the name may be `*`.
fn line(text: &str) -> Entry {
    let [permission, principal, operation, kind, name] = text.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{text:?} has other words")
    };
    let word = |word: &str| serde_json::Value::from(word);
    let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
    Entry {
        kind: serde_json::from_value(word(kind)).unwrap(),
        matching: if prefix.is_some() { Matching::Prefixed } else { Matching::Literal },
        name: prefix.unwrap_or(name).to_owned(),
        principal: format!("User:{principal}"),
        host: None,
        operation: (operation != "*").then(|| serde_json::from_value(word(operation)).unwrap()),
        permission: serde_json::from_value(word(permission)).unwrap(),
    }
}

fn lists(lines: &[&str]) -> Acls {
    let mut lists = Acls::default();
    lines.iter().for_each(|text| lists.insert(line(text)));
    lists
}

#[track_caller]
fn check(lines: &[&str], operation: Operation, resource: Resource<'_>, want: bool) {
    let (kind, name) = ResourceKind::of(resource);
    let may = lists(lines).allows(&alice(), HOST, operation, kind, name);
    assert_eq!(may, want, "{operation:?} {resource:?} with {lines:?}");
}

#[test]
fn who_is_in_no_list_may_do_nothing() {
    check(&[], Operation::Read, Resource::Topic("orders"), false);
    check(&["allow bob read topic orders"], Operation::Read, Resource::Topic("orders"), false);
    check(&["allow alice read group orders"], Operation::Read, Resource::Topic("orders"), false);
}

#[test]
fn a_list_means_a_name_a_beginning_or_all() {
    for name in ["orders", "ord*", "orders*", "*"] {
        let line = format!("allow alice read topic {name}");
        check(&[&line], Operation::Read, Resource::Topic("orders"), true);
        check(&[&line], Operation::Read, Resource::Topic("or"), name == "*");
    }
    check(
        &["allow alice write transactional_id pay*"],
        Operation::Write,
        Resource::TransactionalId("pay-1"),
        true,
    );
    check(&["allow * create cluster kafka-cluster"], Operation::Create, Resource::Cluster, true);
}

#[test]
fn one_line_that_denies_wins() {
    let allowed = "allow alice * topic orders";
    for denied in ["deny alice read topic orders", "deny * read topic *", "deny * * topic o*"] {
        check(&[allowed, denied], Operation::Read, Resource::Topic("orders"), false);
    }
    check(&[allowed, "deny alice read topic orders"], Operation::Write, Resource::Topic("orders"), true);
}

#[test]
fn some_operations_allow_to_see_and_none_denies_it() {
    let orders = Resource::Topic("orders");
    for operation in ["read", "write", "delete", "alter"] {
        check(&[&format!("allow alice {operation} topic orders")], Operation::Describe, orders, true);
    }
    check(&["allow alice create topic orders"], Operation::Describe, orders, false);
    check(&["allow alice alter_configs topic orders"], Operation::DescribeConfigs, orders, true);
    check(&["allow alice alter_configs topic orders"], Operation::Describe, orders, false);
    check(&["allow alice write topic orders", "deny alice read topic *"], Operation::Describe, orders, true);
}

#[test]
fn a_line_can_be_about_one_address() {
    let mut lists = Acls::default();
    let host = Entry::host("203.0.113.3").unwrap();
    lists.insert(Entry { host, ..line("allow alice read topic orders") });
    let may = |host: &str| {
        let host = host.parse().unwrap();
        lists.allows(&alice(), host, Operation::Read, ResourceKind::Topic, "orders")
    };
    assert!(may("203.0.113.3"));
    assert!(!may("203.0.113.4"));
}

#[test]
fn an_idempotent_producer_needs_one_topic_that_it_may_write_to() {
    let may = |lines: &[&str]| lists(lines).allows_any(&alice(), HOST, Operation::Write, ResourceKind::Topic);
    assert!(!may(&[]));
    assert!(!may(&["allow alice read topic *", "allow alice write group *"]));
    assert!(may(&["allow alice write topic orders"]));
    assert!(may(&["allow * write topic *", "deny alice write topic orders"]));
    assert!(may(&["allow alice write topic ord*", "deny alice write topic orders*"]));
    assert!(!may(&["allow alice write topic orders", "deny alice write topic ord*"]));
    assert!(!may(&["allow alice write topic ord*", "deny * * topic *"]));
}

#[test]
fn every_word_has_a_number_of_its_own() {
    fn check<T: Coded>() {
        for (word, code) in T::CODES {
            assert!(word.code() == *code && T::of_code(*code).is_ok_and(|of_code| of_code == *word));
        }
    }
    check::<ResourceKind>();
    check::<Matching>();
    check::<Permission>();
    check::<Option<Action>>();
}

fn any_line() -> impl Strategy<Value = Entry> {
    let word = |of: &'static [&'static str]| prop::sample::select(of);
    let words = (
        word(&["allow", "allow", "deny"]),
        word(&["alice", "bob", "*"]),
        word(&["read", "write", "describe", "*"]),
        word(&["topic", "group"]),
        word(&["a", "ab", "abc", "b", "é", "a*", "ab*", "b*", "é*", "*"]),
        prop::sample::select(&[None, Some(HOST), Some(IpAddr::V4(std::net::Ipv4Addr::BROADCAST))][..]),
    );
    words.prop_map(|(permission, principal, operation, kind, name, host)| Entry {
        host,
        ..line(&format!("{permission} {principal} {operation} {kind} {name}"))
    })
}

/// The rules as they are stated, without an index.
fn stated(lines: &[Entry], operation: Operation, kind: ResourceKind, name: &str) -> bool {
    let is_meant = |line: &&Entry| {
        line.kind == kind
            && ["User:alice", "User:*"].contains(&line.principal.as_str())
            && line.host.is_none_or(|host| host == HOST)
            && match line.matching {
                Matching::Literal => line.name == name || line.name == "*",
                Matching::Prefixed => name.starts_with(&line.name),
            }
    };
    let (denied, allowed): (Vec<&Entry>, Vec<&Entry>) =
        lines.iter().filter(is_meant).partition(|line| line.permission == Permission::Deny);
    !denied.iter().any(|line| line.operation.is_none_or(|denied| denied == operation.into()))
        && allowed.iter().any(|line| line.operation.is_none_or(|allowed| allowed.implies(operation.into())))
}

proptest! {
    #[test]
    fn the_index_answers_as_reading_all_lines_does(
        lines in prop::collection::vec((any_line(), any::<bool>()), 0..12),
        operation in prop::sample::select(&[Operation::Read, Operation::Write, Operation::Describe][..]),
        name in prop::sample::select(&["a", "ab", "abc", "abcd", "b", "c", "é", "éa"][..]),
    ) {
        let mut lists = Acls::default();
        lines.iter().for_each(|(line, _)| lists.insert(line.clone()));
        lines.iter().filter(|(_, goes)| *goes).for_each(|(line, _)| lists.remove(line));
        let left: Vec<Entry> = lists.entries().cloned().collect();
        let gone = |line: &Entry| lines.iter().any(|(other, goes)| *goes && other == line);
        let as_told = lines.iter().all(|(line, _)| lists.entries.contains(line) != gone(line));
        prop_assert!(as_told);
        for kind in [ResourceKind::Topic, ResourceKind::Group] {
            let may = lists.allows(&alice(), HOST, operation, kind, name);
            prop_assert_eq!(may, stated(&left, operation, kind, name));
        }
    }

    #[test]
    fn nothing_is_left_of_lines_that_are_gone(lines in prop::collection::vec(any_line(), 0..12)) {
        let mut lists = Acls::default();
        lines.iter().for_each(|line| lists.insert(line.clone()));
        lines.iter().for_each(|line| lists.remove(line));
        prop_assert!(lists.entries.is_empty() && lists.rules.is_empty());
    }
}

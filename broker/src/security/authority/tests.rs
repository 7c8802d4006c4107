use std::path::Path;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest,
    DescribeUserScramCredentialsRequest,
};
use kafka_protocol::protocol::StrBytes;
use thalweg::{Config, Engine};

use super::*;
use crate::config::BrokerConfig;
use crate::security::access::{Operation, Resource};
use crate::security::exchange::{Mechanism, REFUSED};
use crate::security::requests::{
    alter_user_scram_credentials, create_acls, delete_acls, describe_acls, describe_user_scram_credentials,
};
use crate::session::Principal;

/// Runs a test on the security of a data directory; it is closed when this returns.
pub(in crate::security) fn run<T>(
    dir: &Path,
    config: &SecurityConfig,
    test: impl AsyncFnOnce(&Arc<Security>) -> T,
) -> T {
    let mut engine = Config::new(dir);
    (engine.threads.pin, engine.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
    engine.wal.file_bytes = 4 << 20;
    engine.cache.bytes = 16 << 20;
    let engine = Engine::open(engine).unwrap();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    runtime.block_on(async {
        let (journal, mut found) = Journal::open(&engine).unwrap();
        let security = Security::load(config, journal, &mut found).unwrap();
        security.initialize(SecurityError::from).await.unwrap();
        assert_eq!(found.left(), None, "all that it stores it knows again");
        test(&security).await
    })
}

fn with_lists() -> SecurityConfig {
    SecurityConfig { authorization: true, super_users: vec!["User:root".into()], ..SecurityConfig::default() }
}

fn access(security: &Security, name: &str) -> Access {
    security.access_of(Principal::user(name).into(), IpAddr::from([127, 0, 0, 1]))
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// A line that allows a user to read a topic.
fn reads(name: &str, topic: &str) -> AclCreation {
    AclCreation::default()
        .with_resource_type(2)
        .with_resource_name(text(topic))
        .with_resource_pattern_type(3)
        .with_principal(text(&format!("User:{name}")))
        .with_host(text("*"))
        .with_operation(3)
        .with_permission_type(3)
}

/// Picks all lines about a topic.
fn about(topic: &str) -> DeleteAclsFilter {
    let filter = DeleteAclsFilter::default().with_resource_name_filter(Some(text(topic)));
    let filter = filter.with_principal_filter(None).with_host_filter(None);
    filter.with_resource_type_filter(2).with_pattern_type_filter(1).with_operation(1).with_permission_type(1)
}

async fn create(security: &Arc<Security>, by: &str, line: AclCreation) -> i16 {
    let request = CreateAclsRequest::default().with_creations(vec![line]);
    create_acls(security, &access(security, by), request).await.results[0].error_code
}

/// The password "pencil" as Kafka's tools send it.
pub(in crate::security) fn password(name: &str, hash: Hash, iterations: i32) -> ScramCredentialUpsertion {
    let salted = hash.salted(b"pencil", b"salt", iterations.max(1) as u32);
    ScramCredentialUpsertion::default()
        .with_name(text(name))
        .with_mechanism(hash.code())
        .with_iterations(iterations)
        .with_salt("salt".into())
        .with_salted_password(salted.into())
}

pub(in crate::security) async fn alter(
    security: &Arc<Security>,
    by: &str,
    deletions: &[(&str, i8)],
    upsertions: Vec<ScramCredentialUpsertion>,
) -> Vec<(String, i16)> {
    let deletion = |(name, mechanism): &(&str, i8)| {
        ScramCredentialDeletion::default().with_name(text(name)).with_mechanism(*mechanism)
    };
    let request = AlterUserScramCredentialsRequest::default()
        .with_deletions(deletions.iter().map(deletion).collect())
        .with_upsertions(upsertions);
    let response = alter_user_scram_credentials(security, &access(security, by), request).await;
    response.results.iter().map(|result| (result.user.to_string(), result.error_code)).collect()
}

async fn logs_in(security: &Arc<Security>, name: &str, password: &str) -> bool {
    let exchange = Exchange::new(Mechanism::Plain, String::new());
    let (_, step) = security.step(exchange, format!("\0{name}\0{password}").into()).await;
    assert!(matches!(step, Step::Authenticated(..) | Step::Refused(REFUSED)), "{step:?}");
    matches!(step, Step::Authenticated(..))
}

#[test]
fn users_and_lists_are_there_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let salt = run(dir.path(), &with_lists(), async |security| {
        let upsertions = vec![password("alice", Hash::Sha512, 4096), password("bob", Hash::Sha256, 4096)];
        assert_eq!(alter(security, "root", &[], upsertions).await, [("alice".into(), 0), ("bob".into(), 0)]);
        assert_eq!(alter(security, "root", &[("bob", 1)], vec![]).await, [("bob".into(), 0)]);
        assert_eq!(create(security, "root", reads("alice", "or\"ders")).await, 0);
        assert_eq!(create(security, "root", reads("bob", "orders")).await, 0);
        let request = DeleteAclsRequest::default().with_filters(vec![about("orders")]);
        let deleted = delete_acls(security, &access(security, "root"), request).await;
        assert_eq!(deleted.filter_results[0].matching_acls.len(), 1);
        security.users().challenge("nobody", None).credential.salt
    });
    run(dir.path(), &with_lists(), async |security| {
        assert!(logs_in(security, "alice", "pencil").await);
        assert!(!logs_in(security, "alice", "pen").await);
        assert!(!logs_in(security, "bob", "pencil").await);
        assert!(access(security, "alice").allows(Operation::Read, Resource::Topic("or\"ders")));
        assert!(!access(security, "bob").allows(Operation::Read, Resource::Topic("orders")));
        let after = security.users().challenge("nobody", None).credential.salt;
        assert_eq!(after, salt, "a salt that changes tells who is nobody");
    });
}

#[test]
fn a_change_of_the_lists_counts_for_the_next_question() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), &with_lists(), async |security| {
        let alice = access(security, "alice");
        let may = || alice.allows(Operation::Read, Resource::Topic("orders"));
        assert!(!may());
        assert_eq!(create(security, "root", reads("alice", "orders")).await, 0);
        assert!(may());
        let request = DeleteAclsRequest::default().with_filters(vec![about("orders")]);
        delete_acls(security, &access(security, "root"), request).await;
        assert!(!may());
    });
}

#[test]
fn users_and_lists_are_changed_by_who_may_alter_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), &with_lists(), async |security| {
        let refused = ResponseError::ClusterAuthorizationFailed.code();
        let alice = access(security, "alice");
        assert_eq!(create(security, "alice", reads("alice", "orders")).await, refused);
        let altered = alter(security, "alice", &[], vec![password("alice", Hash::Sha256, 4096)]).await;
        assert_eq!(altered, [("alice".into(), refused)]);
        assert_eq!(describe_acls(security, &alice, &DescribeAclsRequest::default()).error_code, refused);
        let request = DescribeUserScramCredentialsRequest::default();
        assert_eq!(describe_user_scram_credentials(security, &alice, &request).error_code, refused);
        let request = DeleteAclsRequest::default().with_filters(vec![about("orders")]);
        assert_eq!(delete_acls(security, &alice, request).await.filter_results[0].error_code, refused);
    });
}

#[test]
fn without_lists_everybody_may_and_requests_about_them_say_security_disabled() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), &SecurityConfig::default(), async |security| {
        let disabled = ResponseError::SecurityDisabled.code();
        let alice = access(security, "alice");
        assert!(alice.allows(Operation::Delete, Resource::Topic("orders")));
        assert_eq!(create(security, "alice", reads("alice", "orders")).await, disabled);
        assert_eq!(describe_acls(security, &alice, &DescribeAclsRequest::default()).error_code, disabled);
        let request = DeleteAclsRequest::default().with_filters(vec![about("orders")]);
        assert_eq!(delete_acls(security, &alice, request).await.filter_results[0].error_code, disabled);
    });
}

#[test]
fn lines_are_described_by_resource() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), &with_lists(), async |security| {
        for (name, topic) in [("bob", "orders"), ("alice", "bills"), ("alice", "orders"), ("alice", "orders")]
        {
            assert_eq!(create(security, "root", reads(name, topic)).await, 0, "also if it is there");
        }
        let prefix = reads("eve", "ord").with_resource_pattern_type(4).with_host(text("::ffff:127.0.0.1"));
        assert_eq!(create(security, "root", prefix).await, 0);
        let describe = |matching, name: Option<&str>| {
            let request = DescribeAclsRequest::default().with_resource_name_filter(name.map(text));
            let request = request.with_resource_type_filter(1).with_pattern_type_filter(matching);
            let request = request.with_principal_filter(None).with_host_filter(None);
            let request = request.with_operation(1).with_permission_type(1);
            let response = describe_acls(security, &access(security, "root"), &request);
            let resources = response.resources.iter();
            resources.map(|found| (found.resource_name.to_string(), found.acls.len())).collect::<Vec<_>>()
        };
        let [bills, orders, ord] = [("bills".into(), 1), ("orders".into(), 2), ("ord".into(), 1)];
        assert_eq!(describe(1, None), [bills, orders.clone(), ord.clone()]);
        assert_eq!(describe(2, Some("orders")), [orders.clone(), ord.clone()], "all that apply to it");
        assert_eq!(describe(3, Some("orders")), [orders]);
        assert_eq!(describe(4, None), [ord]);
    });
}

#[test]
fn a_line_that_would_do_nothing_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), &with_lists(), async |security| {
        let good = || reads("alice", "orders");
        for line in [
            good().with_resource_type(1),
            good().with_resource_type(8),
            good().with_resource_pattern_type(2),
            good().with_resource_name(text("")),
            good().with_resource_type(4),
            good().with_principal(text("alice")),
            good().with_host(text("example.com")),
            good().with_operation(15),
            good().with_permission_type(1),
        ] {
            let code = create(security, "root", line.clone()).await;
            assert_eq!(code, ResponseError::InvalidRequest.code(), "{line:?}");
        }
    });
}

#[test]
fn acls_with_every_operation_and_resource_type_of_kafka_are_stored() {
    let dir = tempfile::tempdir().unwrap();
    let every: Vec<(i8, i8)> =
        (2..=7).flat_map(|kind| (2..=14).map(move |operation| (kind, operation))).collect();
    run(dir.path(), &with_lists(), async |security| {
        let acl = |&(kind, operation): &(i8, i8)| {
            reads("alice", "kafka-cluster").with_resource_type(kind).with_operation(operation)
        };
        let request = CreateAclsRequest::default().with_creations(every.iter().map(acl).collect());
        let created = create_acls(security, &access(security, "root"), request).await;
        assert!(created.results.iter().all(|result| result.error_code == 0), "{created:?}");
        assert_eq!(create(security, "root", reads("bob", "orders").with_operation(9)).await, 0);
        assert!(!access(security, "bob").allows(Operation::Describe, Resource::Topic("orders")));
    });
    run(dir.path(), &with_lists(), async |security| {
        let filter = about("kafka-cluster").with_resource_type_filter(1);
        let request = DeleteAclsRequest::default().with_filters(vec![filter]);
        let deleted = delete_acls(security, &access(security, "root"), request).await;
        let acls = deleted.filter_results[0].matching_acls.iter();
        let mut found: Vec<_> = acls.map(|acl| (acl.resource_type, acl.operation)).collect();
        found.sort_unstable();
        assert_eq!(found, every);
    });
}

#[test]
fn a_filter_with_an_unknown_code_is_invalid() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), &with_lists(), async |security| {
        let filters = vec![
            about("orders").with_resource_type_filter(0),
            about("orders").with_resource_type_filter(8),
            about("orders").with_pattern_type_filter(5),
            about("orders").with_operation(99),
            about("orders").with_permission_type(4),
        ];
        let request = DeleteAclsRequest::default().with_filters(filters);
        let deleted = delete_acls(security, &access(security, "root"), request).await;
        let codes: Vec<_> = deleted.filter_results.iter().map(|result| result.error_code).collect();
        assert_eq!(codes, [ResponseError::InvalidRequest.code(); 5]);
    });
}

#[test]
fn what_is_asked_for_one_user_happens_whole_or_not_at_all() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), &with_lists(), async |security| {
        let (sha256, sha512) =
            (|| password("alice", Hash::Sha256, 4096), || password("alice", Hash::Sha512, 4096));
        for (upsertions, error) in [
            (vec![sha256(), password("alice", Hash::Sha512, 4095)], ResponseError::UnacceptableCredential),
            (vec![sha256(), password("alice", Hash::Sha512, 16_385)], ResponseError::UnacceptableCredential),
            (
                vec![sha256(), sha512().with_salted_password("short".into())],
                ResponseError::UnacceptableCredential,
            ),
            (vec![sha256(), sha512().with_mechanism(3)], ResponseError::UnsupportedSaslMechanism),
            (vec![sha256(), sha256()], ResponseError::DuplicateResource),
        ] {
            assert_eq!(alter(security, "root", &[], upsertions).await, [("alice".into(), error.code())]);
            assert!(!logs_in(security, "alice", "pencil").await);
        }
        assert_eq!(alter(security, "root", &[], vec![sha256(), sha512()]).await, [("alice".into(), 0)]);
        assert!(logs_in(security, "alice", "pencil").await);
        let missing = ResponseError::ResourceNotFound.code();
        assert_eq!(alter(security, "root", &[("bob", 1)], vec![]).await, [("bob".into(), missing)]);
        assert_eq!(
            alter(security, "root", &[("alice", 1), ("alice", 2)], vec![]).await,
            [("alice".into(), 0)]
        );
        assert!(!logs_in(security, "alice", "pencil").await);
    });
}

#[test]
fn users_are_described_without_what_would_help_to_guess() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), &with_lists(), async |security| {
        let upsertions = vec![password("alice", Hash::Sha256, 8192), password("bob", Hash::Sha512, 4096)];
        alter(security, "root", &[], upsertions).await;
        let describe = |names: &[&str]| {
            let names = names.iter().map(|name| UserName::default().with_name(text(name)));
            let request = DescribeUserScramCredentialsRequest::default().with_users(Some(names.collect()));
            let response = describe_user_scram_credentials(security, &access(security, "root"), &request);
            let infos = response.results.iter().flat_map(|result| &result.credential_infos);
            let infos = infos.map(|info| (info.mechanism, info.iterations)).collect::<Vec<_>>();
            (response.results.iter().map(|result| result.error_code).collect::<Vec<_>>(), infos)
        };
        assert_eq!(describe(&[]), (vec![0, 0], vec![(1, 8192), (2, 4096)]));
        assert_eq!(describe(&["bob"]), (vec![0], vec![(2, 4096)]));
        let errors = vec![ResponseError::DuplicateResource.code(), ResponseError::ResourceNotFound.code()];
        assert_eq!(describe(&["bob", "bob", "eve"]), (errors, vec![]));
        assert_eq!(describe(&["eve", "eve"]), (vec![ResponseError::DuplicateResource.code()], vec![]));
        assert!(!format!("{:?}", security.users()).contains("key"), "keys are not for logs");
    });
}

#[test]
fn the_first_user_is_made_once() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("password");
    let first = FirstUser { name: "root".into(), password_file: file.clone() };
    let config = SecurityConfig { first_user: Some(first), ..with_lists() };
    std::fs::write(&file, "old pencil\n").unwrap();
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    run(&data, &config, async |security| {
        assert!(logs_in(security, "root", "old pencil").await);
        assert_eq!(alter(security, "root", &[], vec![password("root", Hash::Sha256, 4096)]).await[0].1, 0);
    });
    std::fs::remove_file(&file).unwrap();
    run(&data, &config, async |security| {
        assert!(logs_in(security, "root", "pencil").await, "what was set since then stays");
    });
}

#[test]
fn the_first_user_needs_a_password() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("password");
    let password = || first_user(&FirstUser { name: "root".into(), password_file: file.clone() });
    let missing = password().unwrap_err().to_string();
    assert!(
        missing.contains(&format!("{file:?}")) && missing.contains("the file does not exist"),
        "{missing}"
    );
    for text in ["", "\n", "two\nlines\n"] {
        std::fs::write(&file, text).unwrap();
        assert!(matches!(password(), Err(SecurityError::Password { .. })), "{text:?}");
    }
}

/// A text file as editors, shells and Windows save it.
pub(in crate::security) fn saved_forms(text: &str) -> [Vec<u8>; 6] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        text.trim_end().into(),
        text.replace('\n', "\r").into(),
        format!("\n{text} \n\n").into(),
        windows.clone().into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ]
}

#[test]
fn a_password_file_is_read_as_people_save_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for bytes in saved_forms("größer pencil \n") {
        std::fs::write(&file, &bytes).unwrap();
        let want = if bytes.ends_with(b"pencil") { "größer pencil" } else { "größer pencil " };
        assert_eq!(text_file::password(file.path()).unwrap(), want, "{bytes:?}");
    }
    std::fs::write(&file, b"gr\xf6\xdfer").unwrap();
    assert!(text_file::password(file.path()).unwrap_err().to_string().contains("not valid UTF-8"));
}

#[test]
fn settings_that_would_lock_everybody_out_are_refused() {
    let refused = |security: SecurityConfig| {
        let config = BrokerConfig { security, ..BrokerConfig::default() };
        config.validate().err().map(|error| error.key)
    };
    let first = |name: &str| Some(FirstUser { name: name.into(), password_file: "password".into() });
    assert_eq!(refused(SecurityConfig { first_user: first("root"), ..with_lists() }), None);
    assert_eq!(refused(SecurityConfig { first_user: first("alice"), ..SecurityConfig::default() }), None);
    let key = |key: &str| Some(key.to_owned());
    let powerless = SecurityConfig { first_user: first("alice"), ..with_lists() };
    assert_eq!(refused(powerless), key("security.first_user.name"));
    let misnamed = SecurityConfig { super_users: vec!["root".into()], ..with_lists() };
    assert_eq!(refused(misnamed), key("security.super_users[0]"));
}

#[test]
fn acls_and_super_users_match_both_names_of_a_certificate() {
    run(tempfile::tempdir().unwrap().path(), &with_lists(), async |security| {
        let denies = |name, topic| reads(name, topic).with_permission_type(2);
        let allowed = [reads("old", "a"), reads("new", "b"), reads("old", "c"), reads("new", "d")];
        for acl in allowed.into_iter().chain([denies("new", "c"), denies("old", "d")]) {
            assert_eq!(create(security, "root", acl).await, 0);
        }
        let readable = |former: Option<&str>| {
            let identity =
                Identity { principal: Principal::user("new"), former: former.map(Principal::user) };
            let access = security.access_of(identity, IpAddr::from([127, 0, 0, 1]));
            ["a", "b", "c", "d"].map(|topic| access.allows(Operation::Read, Resource::Topic(topic)))
        };
        assert_eq!(readable(Some("old")), [true, true, false, false]);
        assert_eq!(readable(None), [false, true, false, true]);
        assert_eq!(readable(Some("root")), [true; 4]);
    });
}

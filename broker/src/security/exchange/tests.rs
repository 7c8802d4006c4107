use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::security::credential::Credential;
use crate::security::users::{User, Users};

/// One user, with a credential for one hash.
fn users(name: &str, hash: Hash, password: &str, salt: &[u8], iterations: u32) -> Users {
    let mut user = User::default();
    user.set(hash, Some(Credential::of_password(hash, password.as_bytes(), salt.to_vec(), iterations)));
    Users::new(BTreeMap::from([(name.to_owned(), user)]), [7; 32])
}

/// Alice with the password "pencil", cheaply hashed.
fn alice() -> Users {
    users("alice", Hash::Sha256, "pencil", b"salt", 2)
}

/// Sends the first messages; gives the answer to the last.
fn answer(users: &Users, mechanism: Mechanism, nonce: &str, messages: &[&[u8]]) -> Step {
    let mut exchange = Exchange::new(mechanism, nonce.to_owned());
    let steps =
        messages.iter().map(|message| exchange.step(message, |name, hash| users.challenge(name, hash)));
    steps.last().unwrap()
}

/// A conversation in which the server's messages have to be these to the letter.
#[track_caller]
fn conversation(users: &Users, hash: Hash, server_nonce: &str, name: &str, messages: [&str; 4]) {
    let [first, challenge, last, verifier] = messages;
    let mechanism = Mechanism::Scram(hash);
    let answer = |messages: &[&[u8]]| answer(users, mechanism, server_nonce, messages);
    assert_eq!(answer(&[first.as_bytes()]), Step::Continue(challenge.into()));
    let authenticated = Step::Authenticated(Principal::user(name), verifier.into());
    assert_eq!(answer(&[first.as_bytes(), last.as_bytes()]), authenticated);
}

#[test]
fn the_conversation_of_rfc_7677_is_held_to_the_letter() {
    let salt =
        [0x5b, 0x6d, 0x99, 0x68, 0x9d, 0x12, 0x35, 0x8e, 0xec, 0xa0, 0x4b, 0x14, 0x12, 0x36, 0xfa, 0x81];
    let users = users("user", Hash::Sha256, "pencil", &salt, 4096);
    conversation(
        &users,
        Hash::Sha256,
        "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0",
        "user",
        [
            "n,,n=user,r=rOprNGfwEbeRWgbNEkqO",
            "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096",
            "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
         p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
            "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
        ],
    );
}

/// Written by the Python package scramp 1.5, both sides of it.
#[test]
fn another_implementation_holds_the_same_conversations() {
    let users_1 = users("alice", Hash::Sha512, "pencil", &(1..21).collect::<Vec<u8>>(), 4096);
    conversation(
        &users_1,
        Hash::Sha512,
        "server1",
        "alice",
        [
            "n,,n=alice,r=client1",
            "r=client1server1,s=AQIDBAUGBwgJCgsMDQ4PEBESExQ=,i=4096",
            "c=biws,r=client1server1,p=qw+qLSriJ37jb1v3/6204NI9mfgUEdWio3idMrBNlXskhVDaB5/8LUKFFS4d1pY3Dg2h2/\
         BaFvPepziko8093Q==",
            "v=HWcHeXeVGX+ypROp67hrrRLX2KGwQv1V9t9M5vvjM/G+ZZVeWOFsPR5bqetjm4oDe9uwCl9ed6FVWdue2lk2jA==",
        ],
    );
    let users_2 = users("a,b=c", Hash::Sha512, "p,=ss w0rd", &(2..22).collect::<Vec<u8>>(), 5000);
    conversation(
        &users_2,
        Hash::Sha512,
        "server2",
        "a,b=c",
        [
            "n,,n=a=2Cb=3Dc,r=client2",
            "r=client2server2,s=AgMEBQYHCAkKCwwNDg8QERITFBU=,i=5000",
            "c=biws,r=client2server2,p=zPxcInqgLTDdeXTJWSSV6v6YLzTuT8kY2N4OyBwYEFLltPFzDwzGhJF1LZo8AXosyxXhj/\
         SlCAoylIay3MwInw==",
            "v=2tYyoQ7RXEVLmACnLUrnEqCQp3qZp3n98M8F8cSp6ueI9oiaEycFakf50ec6b49EjQvv+7taOPN5ZGOrIMrIwg==",
        ],
    );
    let users_3 = users("jürgen", Hash::Sha256, "straße", &(3..23).collect::<Vec<u8>>(), 4096);
    conversation(
        &users_3,
        Hash::Sha256,
        "server3",
        "jürgen",
        [
            "n,,n=jürgen,r=client3",
            "r=client3server3,s=AwQFBgcICQoLDA0ODxAREhMUFRY=,i=4096",
            "c=biws,r=client3server3,p=dJD8mpCAd6P/CVNgRNChjJyJu48pBKCFwKL6DU7SnIg=",
            "v=eICa7aiYHcud+FYTbfDTBaZXG/bpIf9QGG2GmfhCJK8=",
        ],
    );
}

#[test]
fn a_password_in_clear_is_checked_against_what_scram_stores() {
    let plain = |message: &str| answer(&alice(), Mechanism::Plain, "", &[message.as_bytes()]);
    let authenticated = Step::Authenticated(Principal::user("alice"), Vec::new());
    assert_eq!(plain("\0alice\0pencil"), authenticated);
    assert_eq!(plain("alice\0alice\0pencil"), authenticated);
    assert!(matches!(plain("root\0alice\0pencil"), Step::Refused(_)));
    for malformed in ["", "\0", "\0alice", "\0alice\0", "\0\0pencil", "\0alice\0pencil\0"] {
        assert!(matches!(plain(malformed), Step::Refused(reason) if reason != REFUSED), "{malformed:?}");
    }
}

#[test]
fn an_unknown_name_and_a_wrong_password_hear_the_same() {
    let refused = Step::Refused(REFUSED);
    assert_eq!(answer(&alice(), Mechanism::Plain, "", &[b"\0alice\0pen"]), refused);
    assert_eq!(answer(&alice(), Mechanism::Plain, "", &[b"\0bob\0pencil"]), refused);
    for name in ["alice", "bob"] {
        let first = format!("n,,n={name},r=c");
        let last = "c=biws,r=cs,p=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
        let messages = [first.as_bytes(), last.as_bytes()];
        assert_eq!(answer(&alice(), Mechanism::Scram(Hash::Sha256), "s", &messages), refused);
    }
}

#[test]
fn an_unknown_name_is_challenged_as_a_known_one() {
    let users = users("alice", Hash::Sha256, "pencil", b"0q1w2e3r4t5y6u7i8o9p0a1s2d", 5000);
    let known = users.challenge("alice", Some(Hash::Sha256)).credential;
    let unknown = |name| users.challenge(name, Some(Hash::Sha256)).credential;
    assert_eq!(unknown("bob").iterations, known.iterations);
    assert_eq!(unknown("bob").salt.len(), known.salt.len());
    assert!(unknown("bob").salt.iter().all(u8::is_ascii_alphanumeric));
    assert_eq!(unknown("bob").salt, unknown("bob").salt, "asked twice, the same salt");
    assert_ne!(unknown("bob").salt, unknown("eve").salt);
    // In clear text the cost is the hashing: as many rounds of the same hash.
    let plain = users.challenge("bob", None);
    assert_eq!((plain.hash, plain.credential.iterations), (Hash::Sha256, 5000));
}

#[test]
fn what_scram_does_not_have_here_is_refused_by_name() {
    let refused =
        |first: &str| match answer(&alice(), Mechanism::Scram(Hash::Sha256), "s", &[first.as_bytes()]) {
            Step::Refused(reason) => reason,
            other => panic!("{first:?} gave {other:?}"),
        };
    assert!(refused("p=tls-exporter,,n=alice,r=c").contains("channel binding"));
    assert!(refused("n,,n=alice,r=c,tokenauth=true").contains("delegation tokens"));
    assert!(refused("n,a=root,n=alice,r=c").contains("authorization id"));
    assert!(refused("n,,m=must,n=alice,r=c").contains("malformed"));
    assert!(refused("n,,n=al=2Xice,r=c").contains("malformed"));
}

/// Alice's messages, which let her in with the server's nonce "server".
fn good_messages() -> [String; 2] {
    messages_ending_with_nonce("clientserver")
}

/// Alice's messages with a correct proof, where the last one carries `nonce`.
fn messages_ending_with_nonce(nonce: &str) -> [String; 2] {
    use base64::Engine as _;
    let first = "n,,n=alice,r=client".to_owned();
    let Step::Continue(challenge) = answer(&alice(), SCRAM, "server", &[first.as_bytes()]) else { panic!() };
    let unproven = format!("c=biws,r={nonce}");
    let signed = format!("n=alice,r=client,{},{unproven}", String::from_utf8(challenge).unwrap());
    let hash = Hash::Sha256;
    let client_key = hash.hmac(&hash.salted(b"pencil", b"salt", 2), b"Client Key");
    let signature = hash.hmac(&hash.digest(&client_key), signed.as_bytes());
    let proof: Vec<u8> = client_key.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
    let proof = base64::engine::general_purpose::STANDARD.encode(proof);
    [first, format!("{unproven},p={proof}")]
}

const SCRAM: Mechanism = Mechanism::Scram(Hash::Sha256);

#[test]
fn the_same_proof_is_good_for_one_exchange() {
    let [first, last] = good_messages();
    let messages = [first.as_bytes(), last.as_bytes()];
    assert!(matches!(answer(&alice(), SCRAM, "server", &messages), Step::Authenticated(..)));
    assert!(matches!(answer(&alice(), SCRAM, "resrev", &messages), Step::Refused(_)));
    let again = [messages[0], messages[1], messages[1]];
    assert!(matches!(answer(&alice(), SCRAM, "server", &again), Step::Refused(_)));
}

/// Pitfall: librdkafka before 2.6.1 repeats its nonce in the last SCRAM message.
#[test]
fn the_client_nonce_may_be_repeated_as_librdkafka_before_2_6_1_does() {
    let accepted = |nonce| {
        let messages = messages_ending_with_nonce(nonce);
        let step = answer(&alice(), SCRAM, "server", &messages.each_ref().map(String::as_bytes));
        matches!(step, Step::Authenticated(..))
    };
    assert!(accepted("clientclientserver"));
    for nonce in ["", "client", "server", "clientclient", "clientserverclient"] {
        assert!(!accepted(nonce), "{nonce:?}");
    }
}

/// Bytes of a text like this.
fn text(pattern: &'static str) -> impl Strategy<Value = Vec<u8>> {
    pattern.prop_map(String::into_bytes)
}

proptest! {
    #[test]
    fn no_bytes_let_anybody_in_without_the_password(
        mechanism in prop::sample::select(&Mechanism::ALL[..]),
        messages in prop::collection::vec(prop_oneof![
            prop::collection::vec(any::<u8>(), 0..60),
            text("(n|y|p=x)?,(a=)?[a-z=]{0,4},n=(alice|bob|=2C|=)?,r=[ -~]{0,4}(,[a-z]=.?)?"),
            text("c=(biws|eSws|\\*)?,r=c?s?(,x=y)?,p=([A-Za-z0-9+/]{43}=)?"),
            text("(alice)?\u{0}(alice|bob)?\u{0}[a-z]{0,5}\u{0}?"),
        ], 1..4),
    ) {
        let messages: Vec<&[u8]> = messages.iter().map(Vec::as_slice).collect();
        let let_in = matches!(answer(&alice(), mechanism, "s", &messages), Step::Authenticated(..));
        prop_assert!(!let_in);
    }

    #[test]
    fn a_message_changed_on_its_way_lets_nobody_in(
        which in 0..2usize,
        at in any::<prop::sample::Index>(),
        to: u8,
    ) {
        let mut messages = good_messages().map(String::into_bytes);
        let at = at.index(messages[which].len());
        prop_assume!(messages[which][at] != to);
        messages[which][at] = to;
        let answer = answer(&alice(), SCRAM, "server", &messages.each_ref().map(Vec::as_slice));
        let let_in = matches!(answer, Step::Authenticated(..));
        prop_assert!(!let_in);
    }
}

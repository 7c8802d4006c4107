//! Names with control characters stay text in everything that the binary prints, except record values.

use crate::home::{Home, Ran};
use crate::served::Served;

const NAME: &str = "a\x1b[2J\nforged\u{9b}\u{202e}z";
const SHOWN: &str = r"a\u{1b}[2J\nforged\u{9b}\u{202e}z";

#[track_caller]
fn assert_escaped(ran: &Ran) {
    let all = format!("{}{}", ran.text(), ran.stderr);
    assert!(all.contains(SHOWN), "{all:?}");
    assert!(!all.contains(['\x1b', '\u{9b}', '\u{202e}']) && !all.contains("\nforged"), "{all:?}");
}

#[test]
fn stored_names_are_escaped_and_record_values_are_not() {
    let home = Home::new();
    assert_escaped(&home.run(&format!("log list --data-dir {NAME}")));
    // The engine refuses C0 and C1 in a partition's name, but not a bidirectional override.
    let name = "a\u{202e}z";
    home.run(&format!("log append {name} {NAME} --create")).quiet();
    for args in ["log list", &format!("log describe {name}"), "dump", &format!("log delete {name}")] {
        let ran = home.run(args);
        let all = format!("{}{}", ran.text(), ran.stderr);
        assert!(all.contains(r"a\u{202e}z") && !all.contains('\u{202e}'), "{args}: {all:?}");
    }
    let read = home.run(&format!("log read {name}"));
    read.fails(0, &["has a newline"]);
    assert_eq!(read.text(), format!("{NAME}\n"));
    let json = home.run(&format!("log read {name} --json"));
    assert_eq!(json.json()[0]["value"], NAME);
    assert!(json.text().is_ascii(), "{:?}", json.text());
}

#[test]
fn a_group_id_is_escaped_in_tables_and_messages() {
    let broker = Served::new("");
    broker.run("topic create orders").quiet();
    assert_escaped(&broker.run(&format!("group describe {NAME}")));
    broker.run(&format!("group reset-offsets {NAME} --topic orders --to earliest --yes")).quiet();
    for args in ["group list", &format!("group describe {NAME}"), &format!("group delete {NAME}")] {
        assert_escaped(&broker.run(args));
    }
    assert_eq!(broker.run("group list --json").json()[0]["group"], NAME);
}

#[test]
fn shown_settings_are_escaped_and_read_back_the_same() {
    let home = Home::new();
    home.write("config.toml", "");
    let shown = home.run(&format!("config show --set security.super_users=User:{NAME}"));
    assert!(shown.quiet().is_ascii() && !shown.text().contains('\x1b'), "{:?}", shown.text());
    home.write("config.toml", shown.text());
    let again = home.run("config show --json").json().remove(0);
    assert_eq!(again["config"]["security"]["super_users"][0], format!("User:{NAME}"));
}

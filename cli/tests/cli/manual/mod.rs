//! Runs the examples in `README.md` and `docs/`, and compares the reference tables with the code.
//!
//! Each page runs in its own empty directory. `docs/internals/testing.md` describes the notation.

mod library;
mod shell;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use shell::Shell;
use thalweg_broker::protocol::APIS;

use crate::home::not_run;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn page(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The fenced code blocks of a page in one language.
fn blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    let fenced = page.split("```").skip(1).step_by(2);
    fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Whether `got` matches `want`, where `...` stands for the rest of a line or for any number of lines.
fn matches(want: &[&str], got: &[&str]) -> bool {
    let Some((&first, rest)) = want.split_first() else { return got.is_empty() };
    if first == "..." {
        return (0..=got.len()).any(|skip| matches(rest, &got[skip..]));
    }
    let Some((&line, later)) = got.split_first() else { return false };
    let same = first.strip_suffix("...").map_or(line == first, |start| line.starts_with(start));
    same && matches(rest, later)
}

fn run_examples(name: &str) {
    let page = page(&format!("docs/{name}"));
    if page.contains("\n$ openssl ") && Command::new("openssl").arg("version").output().is_err() {
        return not_run(&format!("the examples of {name}"), "openssl is missing");
    }
    let mut shell = Shell::new();
    for block in blocks(&page, "toml") {
        if let Some(file) = block.lines().next().and_then(|line| line.strip_prefix("# ")) {
            std::fs::write(shell.dir().join(file), block).expect("the directory is writable");
        }
    }
    let transcript = format!("\n{}", blocks(&page, "console").concat().replace("\\\n", ""));
    assert!(transcript.starts_with("\n$ "), "{name} has no examples");
    for example in transcript.split("\n$ ").skip(1) {
        let mut lines = example.lines();
        let command = lines.next().expect("a command follows the prompt");
        let want: Vec<_> = lines.collect();
        let [stdout, stderr] = shell.outputs(command);
        // `...` must not hide a failure.
        let fails = |lines: &[&str]| lines.iter().any(|line| line.starts_with("error:"));
        let is_shown = |output: String| {
            let got: Vec<_> = output.lines().collect();
            matches(&want, &got) && fails(&want) == fails(&got)
        };
        let in_either_order = [format!("{stdout}{stderr}"), format!("{stderr}{stdout}")];
        assert!(in_either_order.into_iter().any(is_shown), "{name}: $ {command}\n{stdout}{stderr}");
    }
}

macro_rules! pages {
    ($($test:ident: $file:literal,)*) => {
        const PAGES: &[&str] = &[$($file),*];
        $(#[test]
        fn $test() {
            run_examples($file);
        })*
    };
}

pages! {
    forwarding_examples: "embed/forwarding.md",
    groups_examples: "kafka/groups.md",
    backup_examples: "operate/backup.md",
    cluster_examples: "operate/cluster.md",
    install_examples: "operate/install.md",
    object_storage_examples: "operate/object-storage.md",
    recovery_examples: "operate/recovery.md",
    retention_examples: "operate/retention.md",
    security_examples: "operate/security.md",
    benchmarking_examples: "reference/benchmarking.md",
    cli_examples: "reference/cli.md",
    settings_examples: "reference/settings.md",
    broker_to_cluster_examples: "start/broker-to-cluster.md",
    order_journal_examples: "start/order-journal.md",
    quickstart_examples: "start/quickstart.md",
}

/// The Markdown files in a folder and below it.
fn pages_below(folder: &Path) -> Vec<PathBuf> {
    let mut pages = Vec::new();
    for entry in std::fs::read_dir(folder).expect("the folder exists") {
        let path = entry.expect("the folder is readable").path();
        if path.is_dir() {
            pages.extend(pages_below(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
    pages
}

#[test]
fn every_page_with_examples_is_run() {
    let docs = root().join("docs");
    for path in pages_below(&docs) {
        let name = path.strip_prefix(&docs).expect("the page is in docs/").to_string_lossy().into_owned();
        if !blocks(&page(&format!("docs/{name}")), "console").is_empty() {
            assert!(PAGES.contains(&name.as_str()), "add {name} to `pages!`");
        }
    }
}

#[test]
fn api_table_matches_the_broker() {
    let page = page("docs/reference/kafka.md");
    for api in APIS {
        let (first, last) = (api.advertised.start(), api.advertised.end());
        let versions = if first == last { first.to_string() } else { format!("{first}–{last}") };
        let entry = format!(" {} ({versions})", api.name);
        assert!(page.contains(&entry), "docs/reference/kafka.md lacks{entry}");
    }
}

#[test]
fn every_exported_metric_is_documented() {
    let mut shell = Shell::new();
    shell.run("mkdir archive");
    shell.run("thalweg serve --set \"store.url=file://$PWD/archive\" &");
    let mut admin = TcpStream::connect(shell.admin_address()).expect("the admin port is open");
    admin.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").expect("the request is sent");
    let mut response = String::new();
    admin.read_to_string(&mut response).expect("the response is text");
    let exported: BTreeSet<_> =
        response.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    assert!(exported.contains(&("thalweg_history_objects", "gauge")), "{response}");
    let page = page("docs/reference/metrics.md");
    for (name, kind) in exported {
        let row = format!("| `{name}{}` | {kind} |", if kind == "counter" { "_total" } else { "" });
        assert!(page.contains(&row), "docs/reference/metrics.md lacks the row {row}");
    }
}

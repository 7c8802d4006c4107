//! A replicated key-value store on openraft: `cargo run -p thalweg-raft --example kv -- cluster data`.

#![forbid(unsafe_code)]

mod client;
mod cluster;
mod node;
mod protocol;

use std::path::Path;
use std::process::ExitCode;

use protocol::Request;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const USAGE: &str = "\
usage: kv cluster DIR [PORT]          start three nodes on loopback, from PORT (7101; 0 for any)
       kv node DIR ID ADDRESS         start one node
       kv ADDRESS put KEY VALUE
       kv ADDRESS get KEY             a linearizable read; exits with 1 if the key is absent
       kv ADDRESS delete KEY
       kv ADDRESS fill COUNT          write key-0, key-1, ...
       kv ADDRESS add ID ADDRESS      make a running node a voter, once it has caught up
       kv ADDRESS remove ID
       kv ADDRESS status              of that node alone";

fn number<T: std::str::FromStr>(text: &str) -> Result<T> {
    text.parse().map_err(|_| format!("{text:?} is not a valid number").into())
}

async fn run(arguments: &[&str]) -> Result<()> {
    let (address, request) = match *arguments {
        ["cluster", dir] => return cluster::run(Path::new(dir), 7101).await,
        ["cluster", dir, port] => return cluster::run(Path::new(dir), number(port)?).await,
        ["node", dir, id, address] => return node::run(Path::new(dir), number(id)?, address).await,
        [address, "fill", count] => return client::fill(address, number(count)?).await,
        [address, "put", key, value] => (address, Request::Put { key: key.into(), value: value.into() }),
        [address, "get", key] => (address, Request::Get { key: key.into() }),
        [address, "delete", key] => (address, Request::Delete { key: key.into() }),
        [address, "add", id, new] => (address, Request::Add { id: number(id)?, address: new.into() }),
        [address, "remove", id] => (address, Request::Remove { id: number(id)? }),
        [address, "status"] => (address, Request::Status),
        _ => return Err(USAGE.into()),
    };
    if let Some(text) = client::Client::new(address).send(&request).await? {
        // Other clients' values must not reach the terminal as control characters.
        println!("{}", text.escape_debug());
    }
    Ok(())
}

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let arguments: Vec<String> =
        std::env::args_os().skip(1).map(|it| it.to_string_lossy().into_owned()).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

//! Starts three nodes as processes of their own, and founds their cluster.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::Result;
use crate::client::Client;
use crate::node::WATCH_PARENT;
use crate::protocol::Request;

/// Returns the process, and the address that it listens on.
fn spawn(dir: &Path, id: u64, port: u16) -> Result<(Child, String)> {
    let mut command = Command::new(std::env::current_exe()?);
    command
        .arg("node")
        .arg(dir.join(format!("node-{id}")))
        .args([id.to_string(), format!("127.0.0.1:{port}")]);
    let mut child = command.env(WATCH_PARENT, "1").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut line = String::new();
    BufReader::new(child.stdout.take().ok_or("the node has no output")?).read_line(&mut line)?;
    let address = line.split_whitespace().last().ok_or(format!("node {id} did not start"))?.to_owned();
    print!("{line}");
    Ok((child, address))
}

pub(crate) async fn run(dir: &Path, first_port: u16) -> Result<()> {
    let (mut children, mut addresses) = (Vec::new(), BTreeMap::new());
    for nth in 0..3 {
        let port =
            if first_port == 0 { 0 } else { first_port.checked_add(nth).ok_or("the port is too high")? };
        let (child, address) = spawn(dir, u64::from(nth) + 1, port)?;
        children.push(child);
        addresses.insert(u64::from(nth) + 1, address);
    }
    let first = addresses[&1].clone();
    Client::new(&first).send(&Request::Initialize(addresses)).await?;
    println!("ready; try `kv {first} put greeting hello`, and stop with Ctrl-C");
    // `wait` would close a child's input, which tells it that this process has ended.
    let _inputs: Vec<_> = children.iter_mut().map(|child| child.stdin.take()).collect();
    tokio::task::spawn_blocking(move || children.iter_mut().try_for_each(|child| child.wait().map(drop)))
        .await??;
    Ok(())
}

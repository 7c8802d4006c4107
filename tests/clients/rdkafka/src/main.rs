//! The Rust crate rdkafka, on librdkafka, for `certify.py`: commands and answers are lines of JSON, as in
//! `driver.py`.

#![forbid(unsafe_code)]

mod client;
mod transactions;

use std::error::Error;
use std::io::{self, BufRead, Write};

use serde_json::{Value, json};

use crate::client::Client;

type Answer = Result<Value, Box<dyn Error>>;

fn main() -> Result<(), Box<dyn Error>> {
    let argument = std::env::args().nth(1).ok_or("the broker's address is missing")?;
    if argument == "--version" {
        println!("{}", env!("CARGO_PKG_VERSION"));
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let mut client = Client::new(&argument)?;
    for line in io::stdin().lock().lines() {
        let command: Value = serde_json::from_str(&line?)?;
        let answer = match runtime.block_on(client.obey(&command)) {
            Ok(done) => json!({ "ok": done }),
            Err(error) => json!({ "error": error.to_string() }),
        };
        println!("{answer}");
        io::stdout().flush()?;
    }
    Ok(())
}

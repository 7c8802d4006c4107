//! Stores that others wrote, each a process of its own on this machine.
//!
//! `tests/install/stores` installs them in the folder that `THALWEG_STORES` names. A test that needs one
//! has `minio`, `azurite` or `gcs` in its name, as that script calls them, so that a filter can select it.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use thalweg_remote::internal::store::open_with_environment;
use thalweg_remote::store::{Keys, ObjectStore, StoreOptions};

use crate::port::Port;

/// The longest that one of them may take to start.
const START_MAX: Duration = Duration::from_secs(180);

/// The key of the account that every Azurite has: Microsoft's documentation gives it.
pub(crate) const AZURITE: (&str, &str) = (
    "devstoreaccount1",
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==",
);

/// Lets anybody who has it make containers there, until 2999: signed with that key, as an account's SAS.
const AZURITE_SIGNED: &str = "sp=cw&ss=b&srt=c&se=2999-01-01T00%3A00%3A00Z&sv=2018-11-09\
    &sig=OE8A36sgO7T37pYEyyfSqxBO6JZ%2BTvDFKo8mTNP5Np0%3D";

/// A running store; it ends with this.
pub(crate) struct Elsewhere {
    process: Child,
    port: u16,
    _reserved: Port,
    data: TempDir,
}

impl Drop for Elsewhere {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Opens a store on this machine with the keys that it wants.
pub(crate) fn with_keys(url: &str, (id, secret): (&str, &str)) -> Arc<dyn ObjectStore> {
    let keys = Some(Keys { id: id.to_owned(), secret: secret.to_owned() });
    open_with_environment(url, &StoreOptions { keys }, &[]).unwrap_or_else(|error| panic!("{error}"))
}

/// An S3 as people run it themselves.
pub(crate) fn minio() -> Option<(Elsewhere, Arc<dyn ObjectStore>)> {
    let arguments = "server --quiet --address 127.0.0.1:{port} --console-address 127.0.0.1:0 {data}";
    let minio = start("minio/bin/minio", arguments)?;
    // A bucket is a folder there.
    std::fs::create_dir(minio.data.path().join("bucket")).unwrap();
    let url = format!("s3://bucket/prefix?endpoint={}", minio.address());
    Some((minio, with_keys(&url, ("minioadmin", "minioadmin"))))
}

/// Azure's blobs.
pub(crate) fn azurite() -> Option<(Elsewhere, Arc<dyn ObjectStore>)> {
    let arguments =
        "-l {data} --blobHost 127.0.0.1 --blobPort {port} --silent --skipApiVersionCheck --disableTelemetry";
    let azurite = start("node/node_modules/.bin/azurite-blob", arguments)?;
    let (account, _) = AZURITE;
    azurite.put(&format!("/{account}/container?restype=container&{AZURITE_SIGNED}"));
    let url = format!("azblob://container/prefix?endpoint={}/{account}", azurite.address());
    Some((azurite, with_keys(&url, AZURITE)))
}

/// Starts `program` of the installed ones with `arguments`, in which `{port}` and `{data}` are filled in.
/// None, and said so, if it is not installed.
pub(crate) fn start(program: &str, arguments: &str) -> Option<Elsewhere> {
    let home = std::env::var_os("THALWEG_STORES").map(PathBuf::from).unwrap_or_default();
    let path = home.join(program);
    if !path.is_file() {
        let name = path.file_name().expect("a program has a name").display();
        let why = "tests/install/stores FOLDER installs it, THALWEG_STORES names the folder";
        // Not by a macro: the output of a test that passes is not shown.
        let _ = writeln!(std::io::stderr(), "!! NOT RUN: the object store {name} ({why})");
        return None;
    }
    let data = tempfile::tempdir().unwrap();
    let reserved = Port::reserve();
    let port = reserved.address().port();
    let filled =
        arguments.replace("{port}", &port.to_string()).replace("{data}", data.path().to_str().unwrap());
    let mut command = Command::new(path);
    command
        .args(filled.split_whitespace())
        .current_dir(data.path())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut started = Elsewhere { process: command.spawn().unwrap(), port, _reserved: reserved, data };
    let began = Instant::now();
    while TcpStream::connect(("127.0.0.1", port)).is_err() {
        assert!(began.elapsed() < START_MAX, "{program} does not listen");
        assert_eq!(started.process.try_wait().unwrap(), None, "{program} has ended");
        std::thread::sleep(Duration::from_millis(50));
    }
    Some(started)
}

impl Elsewhere {
    pub(crate) fn address(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Asks it to make something.
    fn put(&self, path: &str) {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        let host = format!("Host: 127.0.0.1:{}", self.port);
        write!(stream, "PUT {path} HTTP/1.1\r\n{host}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            .unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with("HTTP/1.1 20"), "{answer}");
    }
}

//! `thalweg cluster certs`.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use thalweg_cluster::peer::Authority;
use thalweg_remote::internal::pem;

use crate::terminal::output::remark;

#[derive(Debug, clap::Args)]
pub(crate) struct CertsArgs {
    /// The ids of the nodes that need a certificate
    #[arg(required = true, value_name = "ID", value_delimiter = ',')]
    nodes: Vec<i32>,
    /// The directory for the files; an existing certificate authority there is reused
    #[arg(long, value_name = "DIR", default_value = "certs")]
    out: PathBuf,
}

/// Never replaces a file.
fn write(path: &Path, pem: &str, mode: u32) -> anyhow::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    file.and_then(|mut file| file.write_all(pem.as_bytes())).with_context(|| path.display().to_string())?;
    remark(format_args!("wrote {}", path.display()));
    Ok(())
}

pub(super) fn run(args: &CertsArgs) -> anyhow::Result<()> {
    fs::create_dir_all(&args.out).with_context(|| args.out.display().to_string())?;
    let (key, certificate) = (args.out.join("ca.key"), args.out.join("ca.pem"));
    if !key.exists() && !certificate.exists() {
        let authority = Authority::generate()?;
        write(&key, &authority.key(), 0o600)?;
        write(&certificate, &authority.certificate()?, 0o644)?;
    }
    let text =
        pem::checked(&key, pem::private_key).map_err(|reason| anyhow!("{}: {reason}", key.display()))?;
    let authority = Authority::from_key(&text)?;
    for node in &args.nodes {
        let issued = authority.issue(*node)?;
        write(&args.out.join(format!("node-{node}.key")), &issued.key, 0o600)?;
        write(&args.out.join(format!("node-{node}.pem")), &issued.certificate, 0o644)?;
    }
    Ok(())
}

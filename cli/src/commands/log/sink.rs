//! Where an export goes: a file that appears whole or not at all, or a stream.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::Context;
use rustix::fs::{Mode, OFlags, ResolveFlags, XattrFlags};
use rustix::io::Errno;

use crate::terminal::errors::WithHint;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::Out;

/// Bytes gathered before they are written.
const SINK_BUFFER_BYTES: usize = 256 << 10;
/// The mode of a new file. Its group need not be the log's, so only its owner may read it.
const FILE_MODE: u32 = 0o600;
/// The extended attribute with a file's access control list, and the kernel's limit on its size.
const ACL: &str = "system.posix_acl_access";
const ACL_BYTES_MAX: usize = 64 << 10;

/// The destination of an export.
pub(crate) enum Sink {
    /// Standard output.
    Stdout(Out),
    /// A device, a pipe or an inherited descriptor, written as it is.
    Stream(BufWriter<File>),
    /// A file, under another name until it is whole.
    File(PartialFile),
}

impl Sink {
    /// Opens a file, or standard output for `-`. A stream may end anywhere. A partial file has to be removed,
    /// so signals are caught from before it exists.
    pub(crate) fn open(path: &Path) -> anyhow::Result<(Sink, Option<Interrupt>)> {
        let what = || format!("cannot write {}", path.display());
        let found = match fs::metadata(path) {
            _ if path == Path::new("-") => return Ok((Sink::Stdout(Out::new()?), None)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            found => Some(found.with_context(what)?),
        };
        match found {
            Some(found) if is_stdout(&found) => Ok((Sink::Stdout(Out::new()?), None)),
            Some(found) if !found.is_file() || is_descriptor(path) => {
                let stream = OpenOptions::new().write(true).append(found.is_file()).open(path);
                let stream = BufWriter::with_capacity(SINK_BUFFER_BYTES, stream.with_context(what)?);
                Ok((Sink::Stream(stream), None))
            }
            replaced => {
                let interrupt = Interrupt::install()?;
                let partial = PartialFile::create(behind_links(path)).with_context(what)?;
                if let Some(replaced) = replaced {
                    copy_access(path, &replaced, partial.file.get_ref())
                        .with_context(|| format!("cannot keep the owner and mode of {}", path.display()))
                        .hint("remove the file first, or export to - and redirect the output")?;
                }
                Ok((Sink::File(partial), Some(interrupt)))
            }
        }
    }

    /// Whether what is written goes to standard output.
    pub(crate) fn is_stdout(&self) -> bool {
        matches!(self, Sink::Stdout(_))
    }

    /// Writes the rest, and gives a file its name when its bytes are on the disk.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        match self {
            Sink::File(file) => file.publish(),
            Sink::Stdout(_) | Sink::Stream(_) => Ok(()),
        }
    }
}

fn is_stdout(found: &Metadata) -> bool {
    rustix::fs::fstat(io::stdout()).is_ok_and(|out| (out.st_dev, out.st_ino) == (found.dev(), found.ino()))
}

/// Whether a path such as `/dev/fd/3` leads to a file through a descriptor. Replacing that file would
/// discard what the shell has opened it to append to.
fn is_descriptor(path: &Path) -> bool {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else { return false };
    let (flags, mode) = (OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
    // The directory may be reached in any way, as that of a container is through `/proc/PID/root`.
    rustix::fs::open(Path::new(".").join(dir), flags, mode).is_ok_and(|dir| {
        matches!(rustix::fs::openat2(dir, name, flags, mode, ResolveFlags::NO_MAGICLINKS), Err(Errno::LOOP))
    })
}

/// The file that symbolic links lead to, which need not exist. The caller has ruled out a loop.
fn behind_links(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    while let Ok(target) = fs::read_link(&path) {
        path.pop();
        path.push(target);
    }
    path
}

/// Lets exactly those read `new` who can read the file at `path`.
fn copy_access(path: &Path, old: &Metadata, new: &File) -> io::Result<()> {
    let made = new.metadata()?;
    if (made.uid(), made.gid()) != (old.uid(), old.gid()) {
        fchown(new, Some(old.uid()), Some(old.gid()))?;
    }
    let mut acl = vec![0; ACL_BYTES_MAX];
    match rustix::fs::getxattr(path, ACL, &mut acl[..]) {
        Ok(len) => rustix::fs::fsetxattr(new, ACL, &acl[..len], XattrFlags::empty())?,
        // The new file may have inherited one from its directory.
        Err(_) => _ = rustix::fs::fremovexattr(new, ACL),
    }
    new.set_permissions(old.permissions())
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Sink::Stdout(out) => out.write(bytes),
            Sink::Stream(stream) => stream.write(bytes),
            Sink::File(partial) => partial.file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Sink::Stdout(out) => out.flush(),
            Sink::Stream(stream) => stream.flush(),
            Sink::File(partial) => partial.file.flush(),
        }
    }
}

/// A file that has another name until it is whole, and goes away if it never is.
pub(crate) struct PartialFile {
    file: BufWriter<File>,
    partial: PathBuf,
    path: PathBuf,
    published: bool,
}

impl PartialFile {
    fn create(path: PathBuf) -> io::Result<PartialFile> {
        let mut partial = path.clone().into_os_string();
        partial.push(format!(".{}.partial", std::process::id()));
        let partial = PathBuf::from(partial);
        let file = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(&partial)?;
        let file = BufWriter::with_capacity(SINK_BUFFER_BYTES, file);
        Ok(PartialFile { file, partial, path, published: false })
    }

    fn publish(mut self) -> io::Result<()> {
        self.file.get_ref().sync_all()?;
        fs::rename(&self.partial, &self.path)?;
        self.published = true;
        let dir = self.path.parent().filter(|dir| !dir.as_os_str().is_empty());
        File::open(dir.unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.published {
            // If this fails too, what is left has a name that says what it is.
            let _ = fs::remove_file(&self.partial);
        }
    }
}

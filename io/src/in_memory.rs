//! Files in memory, for a log whose records are made durable somewhere else.
//!
//! Every operation completes inside [`poll`](Backend::poll), and nothing outlives the backend. Files are
//! sparse: space that is only allocated or zero-filled takes no memory.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use crate::backend::{Backend, Buffer, Completion, Entry, FileId, Nanos, Op, OpenMode, Reply, Tag};
use crate::memory::Region;
use crate::real_files::{self, dir_path, file_path};
use crate::transfer::Transfer;
use crate::wake::Wake;

const PAGE_BYTES: usize = 64 << 10;
static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

#[derive(Default)]
struct File {
    len: u64,
    /// By page number. A missing page reads as zeros.
    pages: BTreeMap<u64, Box<[u8]>>,
}

/// Splits `len` bytes at `position` by page: its number, the start within it, and the part of the buffer.
fn pieces(position: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let at = position + done as u64;
        let (start, from) = ((at % PAGE_BYTES as u64) as usize, done);
        done = len.min(from + PAGE_BYTES - start);
        (from < len).then_some((at / PAGE_BYTES as u64, start, from..done))
    })
}

impl File {
    fn read(&self, position: u64, buf: &mut [u8]) -> usize {
        let len = self.len.saturating_sub(position).min(buf.len() as u64) as usize;
        for (number, start, part) in pieces(position, len) {
            let page = self.pages.get(&number).map_or(&ZEROS[..], |page| page);
            buf[part.clone()].copy_from_slice(&page[start..start + part.len()]);
        }
        len
    }

    fn write(&mut self, position: u64, bytes: &[u8]) {
        for (number, start, part) in pieces(position, bytes.len()) {
            let part = &bytes[part];
            if self.pages.contains_key(&number) || *part != ZEROS[..part.len()] {
                let page = self.pages.entry(number).or_insert_with(|| vec![0; PAGE_BYTES].into());
                page[start..start + part.len()].copy_from_slice(part);
            }
        }
        self.len = self.len.max(position + bytes.len() as u64);
    }

    fn set_len(&mut self, len: u64) {
        self.pages.split_off(&len.div_ceil(PAGE_BYTES as u64));
        if let Some(last) = self.pages.get_mut(&(len / PAGE_BYTES as u64)) {
            last[(len % PAGE_BYTES as u64) as usize..].fill(0);
        }
        self.len = len;
    }
}

/// An open file outlives its name.
type SharedFile = Rc<RefCell<File>>;

/// A backend whose data directory is in memory. It starts empty.
pub struct MemoryBackend {
    files: BTreeMap<PathBuf, SharedFile>,
    directories: BTreeSet<PathBuf>,
    /// By [`FileId`].
    open: Vec<Option<(SharedFile, OpenMode)>>,
    queue: VecDeque<(Op, Tag)>,
    wake: Arc<Wake>,
}

impl MemoryBackend {
    /// An empty data directory.
    ///
    /// # Errors
    /// The process has no descriptor left for the backend's [`Wake`].
    pub fn new() -> io::Result<MemoryBackend> {
        Ok(MemoryBackend {
            files: BTreeMap::new(),
            directories: BTreeSet::from([PathBuf::new()]),
            open: Vec::new(),
            queue: VecDeque::new(),
            wake: Arc::new(Wake::new()?),
        })
    }

    fn file(&self, id: FileId, is_written: bool) -> io::Result<&SharedFile> {
        match self.open.get(id.0 as usize) {
            Some(Some((file, mode))) if !(is_written && *mode == OpenMode::Read) => Ok(file),
            _ => Err(rustix::io::Errno::BADF.into()),
        }
    }

    fn check_directory(&self, path: &Path) -> io::Result<()> {
        dir_path(path)?;
        if self.directories.contains(path) { Ok(()) } else { Err(ErrorKind::NotFound.into()) }
    }

    fn check_parent(&self, path: &Path) -> io::Result<()> {
        file_path(path)?;
        self.check_directory(path.parent().unwrap_or(path))
    }

    fn open(&mut self, path: PathBuf, mode: OpenMode) -> io::Result<Reply> {
        self.check_parent(&path)?;
        let exists = self.files.contains_key(&path);
        if self.directories.contains(&path) || (exists && mode == OpenMode::CreateNew) {
            return Err(ErrorKind::AlreadyExists.into());
        } else if !exists && mode != OpenMode::CreateNew {
            return Err(ErrorKind::NotFound.into());
        }
        let file = self.files.entry(path).or_default().clone();
        let (len, id) = (file.borrow().len, self.open.iter().take_while(|it| it.is_some()).count());
        self.open.resize(self.open.len().max(id + 1), None);
        self.open[id] = Some((file, mode));
        Ok(Reply::Opened { file: FileId(id as u32), len })
    }

    fn unlink(&mut self, path: &Path) -> io::Result<SharedFile> {
        self.check_parent(path)?;
        self.files.remove(path).ok_or(ErrorKind::NotFound.into())
    }

    fn list(&self, directory: &Path) -> io::Result<Reply> {
        self.check_directory(directory)?;
        let files = self.files.iter().map(|(path, file)| (path, file.borrow().len, false));
        let all = files.chain(self.directories.iter().map(|path| (path, 0, true)));
        let entry = |(path, len, is_dir): (&PathBuf, u64, bool)| {
            let name = path.file_name().filter(|_| path.parent() == Some(directory))?;
            Some(Entry { name: name.to_string_lossy().into_owned(), len, is_dir })
        };
        Ok(Reply::Listed(BTreeSet::from_iter(all.filter_map(entry)).into_iter().collect()))
    }

    fn run(&mut self, op: Op) -> (Option<Buffer>, io::Result<Reply>) {
        match op {
            Op::Read { file, position, mut buf } => {
                let file = Transfer::new(position, &buf).and_then(|_| self.file(file, false));
                let result = file.map(|file| Reply::Read(file.borrow().read(position, &mut buf)));
                (Some(Buffer::Aligned(buf)), result)
            }
            Op::Write { file, position, buf, .. } => {
                let file = Transfer::new(position, buf.as_slice()).and_then(|_| self.file(file, true));
                let result = file.map(|file| file.borrow_mut().write(position, buf.as_slice()));
                (Some(buf), result.map(|()| Reply::Done))
            }
            Op::Open { path, mode } => (None, self.open(path, mode)),
            Op::List { path } => (None, self.list(&path)),
            op => (None, self.change(op).map(|()| Reply::Done)),
        }
    }

    fn change(&mut self, op: Op) -> io::Result<()> {
        match op {
            Op::Close { file } => {
                self.file(file, false)?;
                self.open[file.0 as usize] = None;
            }
            Op::Sync { file } => drop(self.file(file, false)?),
            Op::Allocate { file, len } => {
                let mut file = self.file(file, true)?.borrow_mut();
                file.len = file.len.max(len);
            }
            Op::Truncate { file, len } => self.file(file, true)?.borrow_mut().set_len(len),
            Op::Rename { from, to } => {
                self.check_parent(&to)?;
                let file = self.unlink(&from)?;
                self.files.insert(to, file);
            }
            Op::Remove { path } => drop(self.unlink(&path)?),
            Op::CreateDir { path } if self.files.contains_key(&path) => {
                return Err(ErrorKind::AlreadyExists.into());
            }
            Op::CreateDir { path } => {
                self.check_parent(&path)?;
                self.directories.insert(path);
            }
            Op::SyncDir { path } => self.check_directory(&path)?,
            Op::Open { .. } | Op::Read { .. } | Op::Write { .. } | Op::List { .. } => {
                unreachable!("`run` handles the operations that have a reply")
            }
        }
        Ok(())
    }
}

impl Backend for MemoryBackend {
    const NAME: &'static str = "memory";

    fn has_other_links(&self, _: &Path) -> bool {
        false
    }

    fn submit(&mut self, op: Op, tag: Tag) {
        self.queue.push_back((op, tag));
    }

    fn poll(&mut self, out: &mut Vec<Completion>) -> usize {
        let count = self.queue.len();
        while let Some((op, tag)) = self.queue.pop_front() {
            let (buffer, result) = self.run(op);
            out.push(Completion { tag, buffer, result });
        }
        count
    }

    fn park(&mut self, deadline: Option<Nanos>) {
        if self.queue.is_empty() {
            real_files::sleep(&self.wake, deadline.map(|at| at.since(self.now())));
        }
    }

    fn may_overlap_commits(&self) -> bool {
        true
    }

    fn in_flight(&self) -> usize {
        self.queue.len()
    }

    fn register(&mut self, _region: &Arc<Region>) {}

    fn wake(&self) -> Arc<Wake> {
        self.wake.clone()
    }

    fn now(&self) -> Nanos {
        real_files::monotonic()
    }

    fn wall_ms(&self) -> i64 {
        real_files::wall_ms()
    }

    fn random(&mut self) -> u64 {
        real_files::random()
    }

    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

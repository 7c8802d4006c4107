//! Every feature of the library through each interface, on a small and a ten times larger input, beside the
//! tool that a user would otherwise pick.
//!
//! [`table`] lists the rows. [`calls`] measures them through a [`store`], which is Rust, C or SQLite,
//! `features.py` does the same in Python, and [`commands`] on the command line. [`mod@compression`] makes the
//! same calls with records that shrink, and [`small`] measures the fixed costs of a log.
//!
//! The rows time:
//!
//! - `append.*`: Each kind of append to a new log. SQLite commits the same records together.
//! - `get.*`, `first.*`, `last`, `bounded`, `backward`: Up to 2,000 reads of 1, 10 or 100 records. `first`
//!   includes a new reader.
//! - `scan.*`, `replay.*`, `named`, `prefix`, `subscription`: Reading everything. `replay` reads 1,000
//!   partitions in turn, and `prefix` with one named reader.
//! - `export.*`, `import.*`: Text lines, JSON Lines, and Arrow with values of 16 bytes.
//! - `follow.*`: From an acknowledgement until another process has printed the record to a pipe, and its idle
//!   CPU use.
//! - `p99.*`: Single appends beside eight followers, or during backups.
//! - `start`, `open.*`: Importing Python's module, and opening until the last records are read. A view opens
//!   beside a writer.
//! - `trim`, `compact`, `backup`, `restore`, `verify`: Removing half of the records, keeping a tenth of them,
//!   and copying or checking all.
//! - `small.create`, `small.written`: Creating a log until its first record is durable, and the bytes written
//!   for that.
//! - `small.disk.*`, `small.close.*`, `small.p99`: The closed log's files, its `close`, and its appends.
//! - `small.reopen.*`, `small.restart`, `small.recover`, `small.tail`: Opening until one more record is
//!   durable: after a `close`, right after a kill, and 200 ms after one. `tail` prints ten records.
//! - `small.paced`, `small.linger.*`: The bytes written for 2,000 records of 100 bytes that arrive 1 ms
//!   apart, without a linger and with one of 1 s, and the time of the final flush. Rust drops its tickets,
//!   and C and Python use an appender.
//!
//! Reads reopen a log that was written in single appends, or for `batched` in appends of 1,000. `sealed` and
//! `batched` logs are wholly in segments. The others are in the WAL and the cache, until a larger input gets
//! sealed. `compact` is not throttled.
//!
//! The `small` rows have their own input: `one`, `some` or `many` single appends of 200 bytes, which are 1,
//! 1,000 and 10,000, or a fiftieth with `--quick`. A command's figures include its start and its close. Bytes
//! written come from `/proc/self/io`.

mod background;
mod c;
mod calls;
mod case;
mod commands;
mod compression;
mod events;
mod follow;
mod plain;
mod python;
mod run;
mod rust;
mod small;
#[cfg(feature = "peers")]
mod sqlite;
mod store;
mod table;

pub(crate) use compression::run as compression;
pub use follow::follow;
pub(crate) use run::run;
pub use table::INTERFACES;

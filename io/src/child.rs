//! Runs a program for the library, whatever the host program has done with its signals.
//!
//! `std::process::Command` forks if it has to clear the signal mask or search another `PATH`. After a fork,
//! the host takes a page fault for each page that it writes. `posix_spawn` does not copy the page tables.

use std::collections::HashMap;
use std::ffi::CString;
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::AsRawFd;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use libc::{c_char, c_int, pid_t};

use crate::descriptors::above_stdio;
use crate::signals::set_of;

const DEFAULT_PATH: &str = "/bin:/usr/bin";

/// How a program has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// With this status.
    Status(ExitStatus),
    /// The status is lost, because the host ignores `SIGCHLD` or has waited for the program itself.
    Unknown,
}

/// A running program. Dropping it kills the program.
#[derive(Debug)]
pub struct Child {
    pid: pid_t,
    exit: Option<Exit>,
}

impl Child {
    /// Starts `program` with only these `variables`, whose `PATH` is searched for a name without a slash. The
    /// program has no input and no blocked signal. Returns it with its standard output and error.
    ///
    /// # Errors
    /// The program cannot be found or started.
    pub fn spawn(
        program: &str,
        arguments: &[&str],
        variables: &HashMap<String, String>,
    ) -> io::Result<(Child, PipeReader, PipeReader)> {
        let arguments = c_strings([program].iter().chain(arguments).copied())?;
        let environment = c_strings(variables.iter().map(|(name, value)| format!("{name}={value}")))?;
        let (stdout, stdout_writer) = above_stdio(io::pipe)?;
        let (stderr, stderr_writer) = above_stdio(io::pipe)?;
        let mut failure = io::Error::from_raw_os_error(libc::ENOENT);
        for path in c_strings(search(program, variables))? {
            match spawn_at(&path, &arguments, &environment, &stdout_writer, &stderr_writer) {
                Ok(pid) => return Ok((Child { pid, exit: None }, stdout, stderr)),
                Err(error) => match error.raw_os_error() {
                    Some(libc::ENOENT | libc::ENOTDIR) => {}
                    Some(libc::EACCES) => failure = error,
                    _ => return Err(error),
                },
            }
        }
        Err(failure)
    }

    /// None while the program runs.
    pub fn try_wait(&mut self) -> Option<Exit> {
        if self.exit.is_none() {
            self.exit = wait(self.pid, libc::WNOHANG);
        }
        self.exit
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        // Once the program has ended, another process may have its id.
        if self.try_wait().is_none() {
            // SAFETY: the call has no pointer argument.
            unsafe { libc::kill(self.pid, libc::SIGKILL) };
            wait(self.pid, 0);
        }
    }
}

/// The paths at which a program may be, in order.
fn search(program: &str, variables: &HashMap<String, String>) -> Vec<String> {
    if program.contains('/') {
        return vec![program.to_owned()];
    }
    let folders = variables.get("PATH").map_or(DEFAULT_PATH, String::as_str).split(':');
    folders.filter(|folder| !folder.is_empty()).map(|folder| format!("{folder}/{program}")).collect()
}

fn c_strings(texts: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> io::Result<Vec<CString>> {
    texts.into_iter().map(|text| Ok(CString::new(text)?)).collect()
}

/// An array that ends with a null pointer.
fn pointers(strings: &[CString]) -> Vec<*mut c_char> {
    strings.iter().map(|string| string.as_ptr().cast_mut()).chain([std::ptr::null_mut()]).collect()
}

fn spawn_at(
    path: &CString,
    arguments: &[CString],
    environment: &[CString],
    stdout: &PipeWriter,
    stderr: &PipeWriter,
) -> io::Result<pid_t> {
    let arguments = pointers(arguments);
    let environment = pointers(environment);
    let blocked = set_of(&[]);
    // An ignored signal would stay ignored, and a shell has to wait for its own children.
    let restored = set_of(&[libc::SIGCHLD, libc::SIGPIPE]);
    let flags = (libc::POSIX_SPAWN_SETSIGMASK | libc::POSIX_SPAWN_SETSIGDEF) as libc::c_short;
    let mut pid = 0;
    // SAFETY: both structures hold only integers and pointers, and are initialized before their use and
    // destroyed after it. On Linux that initialization cannot fail. The strings and arrays outlive the calls.
    let code = unsafe {
        let mut actions: libc::posix_spawn_file_actions_t = std::mem::zeroed();
        let mut attributes: libc::posix_spawnattr_t = std::mem::zeroed();
        libc::posix_spawn_file_actions_init(&raw mut actions);
        libc::posix_spawnattr_init(&raw mut attributes);
        let codes = [
            libc::posix_spawn_file_actions_addopen(
                &raw mut actions,
                0,
                c"/dev/null".as_ptr(),
                libc::O_RDONLY,
                0,
            ),
            libc::posix_spawn_file_actions_adddup2(&raw mut actions, stdout.as_raw_fd(), 1),
            libc::posix_spawn_file_actions_adddup2(&raw mut actions, stderr.as_raw_fd(), 2),
            libc::posix_spawnattr_setsigmask(&raw mut attributes, &raw const blocked),
            libc::posix_spawnattr_setsigdefault(&raw mut attributes, &raw const restored),
            libc::posix_spawnattr_setflags(&raw mut attributes, flags),
        ];
        let code = match codes.into_iter().find(|code| *code != 0) {
            Some(code) => code,
            None => libc::posix_spawn(
                &raw mut pid,
                path.as_ptr(),
                &raw const actions,
                &raw const attributes,
                arguments.as_ptr(),
                environment.as_ptr(),
            ),
        };
        libc::posix_spawnattr_destroy(&raw mut attributes);
        libc::posix_spawn_file_actions_destroy(&raw mut actions);
        code
    };
    if code == 0 { Ok(pid) } else { Err(io::Error::from_raw_os_error(code)) }
}

fn wait(pid: pid_t, options: c_int) -> Option<Exit> {
    let mut status = 0;
    loop {
        // SAFETY: `status` is valid for the call.
        match unsafe { libc::waitpid(pid, &raw mut status, options) } {
            0 => return None,
            -1 if io::Error::last_os_error().kind() == io::ErrorKind::Interrupted => {}
            -1 => return Some(Exit::Unknown),
            _ => return Some(Exit::Status(ExitStatus::from_raw(status))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::signals::blocked;

    thread_local!(static HAS_FORKED: Cell<bool> = const { Cell::new(false) });

    extern "C" fn note_fork() {
        HAS_FORKED.set(true);
    }

    fn with_path(path: &str) -> HashMap<String, String> {
        HashMap::from([("PATH".to_owned(), path.to_owned())])
    }

    #[test]
    fn a_program_is_found_in_its_own_path_and_starts_without_a_fork_or_blocked_signals() {
        // SAFETY: the handler only sets a variable of its thread.
        unsafe { libc::pthread_atfork(Some(note_fork), None, None) };
        let variables = with_path("/missing:/bin");
        let (_child, stdout, _) =
            blocked(|| Child::spawn("cat", &["/proc/self/status"], &variables)).unwrap();
        assert!(io::read_to_string(stdout).unwrap().contains("SigBlk:\t0000000000000000\n"));
        assert!(!HAS_FORKED.get());
        let error = Child::spawn("cat", &[], &with_path("/missing")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn the_exit_is_unknown_if_the_host_has_waited_for_the_program() {
        let (mut child, ..) = Child::spawn("/bin/sh", &["-c", "exit 3"], &HashMap::new()).unwrap();
        assert!(matches!(wait(child.pid, 0), Some(Exit::Status(status)) if status.code() == Some(3)));
        assert_eq!(child.try_wait(), Some(Exit::Unknown));
    }

    #[test]
    fn a_dropped_program_is_killed() {
        let (child, stdout, _) = Child::spawn("sleep", &["1000"], &HashMap::new()).unwrap();
        drop(child);
        assert_eq!(io::read_to_string(stdout).unwrap(), "");
    }
}

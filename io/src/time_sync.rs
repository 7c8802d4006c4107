//! Whether a time service synchronises this host's clock.

use std::io;

/// Whether the kernel counts its clock as synchronised: something has corrected it lately.
///
/// # Errors
/// The kernel would not say.
pub fn is_synchronised() -> io::Result<bool> {
    // SAFETY: all of its fields are numbers, for which zero is a value.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: with no `modes` set the kernel only fills in `state`, which is ours.
    let answer = unsafe { libc::adjtimex(&raw mut state) };
    if answer < 0 { Err(io::Error::last_os_error()) } else { Ok(state.status & libc::STA_UNSYNC == 0) }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_kernel_answers_twice_the_same() {
        assert_eq!(super::is_synchronised().unwrap(), super::is_synchronised().unwrap());
    }
}

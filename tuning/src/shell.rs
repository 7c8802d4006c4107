//! Quoting for the commands and scripts that are printed for a person to run.

use std::ffi::OsStr;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;

/// Whether a terminal shows a character as it is. Rust's own table also knows bidirectional overrides.
pub(crate) fn is_printable(c: char) -> bool {
    "\"'\\".contains(c) || c.escape_debug().len() == 1
}

/// A path or name as one word for `sh`. The result is one line of printable characters.
#[must_use]
pub fn shell_word(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:".contains(c);
    match word.to_str().filter(|text| text.chars().all(is_printable)) {
        Some(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Some(text) => format!("'{}'", text.replace('\'', r"'\''")),
        None => {
            // `printf` works in every shell, but `$(...)` drops trailing newlines. Those need `$'...'`, which
            // an older `sh` reads as harmless text.
            let bytes = word.as_bytes();
            let end = bytes.iter().rposition(|byte| *byte != b'\n').map_or(0, |last| last + 1);
            let mut format = String::new();
            for &byte in &bytes[..end] {
                match char::from(byte) {
                    c if is_plain(c) && c != '-' => format.push(c),
                    _ => write!(format, "\\{byte:03o}").expect("writing to a String cannot fail"),
                }
            }
            format!("\"$(printf '{format}')\"{}", r"$'\n'".repeat(bytes.len() - end))
        }
    }
}

/// A comment for `sh`. A line break in the text would turn the rest of it into a command.
pub(crate) fn comment(text: &str) -> String {
    let mut line = "# ".to_owned();
    for c in text.chars() {
        if is_printable(c) { line.push(c) } else { line.extend(c.escape_default()) }
    }
    line
}

/// A command that writes `text`, whose lines all end, to the file `path`.
pub(crate) fn write_file(path: &OsStr, text: &str) -> String {
    let path = shell_word(path);
    let fits_here_document = |line: &str| line != "END" && line.chars().all(|c| c == '\t' || is_printable(c));
    if text.split_terminator('\n').all(fits_here_document) {
        return format!("cat > {path} <<'END'\n{text}END");
    }
    let lines: Vec<_> = text.split_terminator('\n').map(shell_word).collect();
    format!("printf '%s\\n' {} > {path}", lines.join(" \\\n  "))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn output(shell: &str, script: &str) -> Vec<u8> {
        Command::new(shell).args(["-ec", script]).output().unwrap().stdout
    }

    #[test]
    fn words_reach_the_shell_whole() {
        assert_eq!(["a/b-c.d", "a b", "it's", ""].map(shell_word), ["a/b-c.d", "'a b'", r"'it'\''s'", "''"]);
        let words: [&[u8]; 5] =
            [b"$(echo a) `echo b` *;\\", b"-a\necho b", b"%s\x1b[2J'", b"\xff\xfe", "ö\u{202e}".as_bytes()];
        for (shell, word) in words.map(|word| ("sh", word)).into_iter().chain([("bash", &b"a\n\n"[..])]) {
            let quoted = shell_word(OsStr::from_bytes(word));
            assert!(quoted.chars().all(is_printable), "{quoted}");
            assert_eq!(output(shell, &format!("printf %s {quoted}")), word, "{quoted}");
        }
    }

    #[test]
    fn no_line_of_a_comment_or_a_file_becomes_a_command() {
        assert_eq!(output("sh", &comment("a\necho b")), b"");
        for text in ["a\n\t$b\n", "a\nEND\necho b\n", "\x1b[2J\n"] {
            assert_eq!(output("sh", &write_file("/dev/stdout".as_ref(), text)), text.as_bytes());
        }
    }
}

//! Paths that no shell has expanded: `~/data` in a file, in a variable, or after `--flag=`.

use std::fs;
use std::path::{Path, PathBuf};

use crate::terminal::output::warn;

/// Expands a leading `~`, `~user` or `$HOME`, and drops the carriage return of a Windows line ending.
///
/// A path that exists exactly as written is left alone: an earlier release may have created a data directory
/// there, and opening another one would look like data loss.
pub(crate) fn expand(path: PathBuf) -> Result<PathBuf, String> {
    let trimmed = path.to_str().map_or(path.as_path(), |text| Path::new(text.trim_end_matches('\r')));
    let mut parts = trimmed.components();
    let expanded = match home(parts.next().and_then(|first| first.as_os_str().to_str()).unwrap_or("")) {
        None => Ok(trimmed.to_owned()),
        Some(home) => home.map(|home| home.components().chain(parts).collect()),
    };
    if expanded.as_ref() == Ok(&path) {
        return Ok(path);
    }
    if fs::symlink_metadata(&path).is_ok() {
        warn(format_args!("{path:?} exists under exactly that name and is used without expanding it"));
        return Ok(path);
    }
    expanded
}

/// The same as [`expand`], for a setting.
pub(crate) fn expand_text(text: &str) -> Result<String, String> {
    let expanded = expand(text.into())?.into_os_string().into_string();
    expanded.map_err(|path| format!("the path {path:?} is not valid UTF-8"))
}

/// Expands the home directory in a URL such as `file://~/store`.
pub(crate) fn expand_url(url: &str) -> Result<String, String> {
    let url = url.trim();
    let Some(path) = url.strip_prefix("file://") else { return Ok(url.to_owned()) };
    let (first, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
    let Some(home) = home(first).transpose()? else { return Ok(url.to_owned()) };
    Ok(format!("file://{}{rest}", home.to_string_lossy().replace('%', "%25")))
}

/// The home directory that a path's first component stands for. `None` if it is an ordinary name.
fn home(first: &str) -> Option<Result<PathBuf, String>> {
    if matches!(first, "~" | "$HOME" | "${HOME}") {
        let unknown = || format!("cannot expand {first}: HOME is not set; give the full path");
        return Some(std::env::home_dir().filter(|home| home.is_absolute()).ok_or_else(unknown));
    }
    // As in a shell, `~name` stays as it is unless there is such a user.
    let user = first.strip_prefix('~')?;
    let users = fs::read_to_string("/etc/passwd").ok()?;
    let entry = users.lines().find(|entry| entry.split(':').next() == Some(user))?;
    entry.split(':').nth(5).map(|home| Ok(home.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leading_home_directory_is_expanded() {
        let home = std::env::home_dir().unwrap();
        for text in ["~/a/b", "$HOME/a/b", "${HOME}/a/b", "~/a/b\r"] {
            assert_eq!(expand(text.into()), Ok(home.join("a/b")), "{text}");
        }
        for text in ["a/~/b", "./~", "~no-such-user/a", "a~", "-", ""] {
            assert_eq!(expand_text(text).as_deref(), Ok(text));
        }
        assert!(expand("~root/a".into()).unwrap().is_absolute());
        assert_eq!(expand_url("file://~/a"), Ok(format!("file://{}/a", home.display())));
        assert_eq!(expand_url("s3://bucket/~/a").as_deref(), Ok("s3://bucket/~/a"));
    }
}

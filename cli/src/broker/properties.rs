//! The syntax of `java.util.Properties`, with two exceptions for kcat, to which a backslash is an ordinary
//! character:
//! - A user name or a secret keeps its backslashes, unless the next line can only be a continuation. Java's
//!   clients take their login from `sasl.jaas.config` instead.
//! - A security setting does not continue the line before it, or a backslash there would turn TLS off.

pub(super) const JAAS: &str = "sasl.jaas.config";
/// A key of another form may be a part of a secret that was pasted over several lines.
const KEY_BYTES_MAX: usize = 64;

/// The line's number, the key and the value of each entry. Values are trimmed, as Kafka trims them.
pub(super) fn entries(text: &str) -> Vec<(usize, String, String)> {
    let (mut found, mut lines) = (Vec::new(), text.lines().map(str::trim_start).zip(1..).peekable());
    while let Some((line, number)) = lines.find(|(line, _)| !is_blank(line)) {
        let (key, value) = split(line);
        let name = key.to_lowercase();
        if ["sasl.username", "password", "secret"].iter().any(|end| name.ends_with(end))
            && lines.peek().is_none_or(|(next, _)| is_blank(next) || is_key(split(next).0))
        {
            found.push((number, key.to_owned(), value.to_owned()));
            continue;
        }
        let (mut whole, mut next) = (String::new(), Some(line));
        while let Some(line) = next {
            // Earlier releases have allowed spaces after the backslash there.
            let line = if key == JAAS { line.trim_end() } else { line };
            let is_continued = line.chars().rev().take_while(|it| *it == '\\').count() % 2 == 1;
            whole.push_str(&line[..line.len() - usize::from(is_continued)]);
            let continues = |next: &str| is_continued && (key == JAAS || !is_security_setting(next));
            next = lines.next_if(|(next, _)| continues(next)).map(|(line, _)| line);
        }
        let (key, value) = split(&whole);
        found.push((number, unescape(key), unescape(value).trim().to_owned()));
    }
    found
}

/// Whether a key has the form of a client's setting.
pub(super) fn is_key(key: &str) -> bool {
    let is_word = key.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    is_word
        && key.len() <= KEY_BYTES_MAX
        && (key.contains('.') || ["acks", "debug", "retries"].contains(&key))
}

fn is_security_setting(line: &str) -> bool {
    line.contains('=') && ["security.", "ssl.", "sasl."].iter().any(|start| line.starts_with(start))
}

fn is_blank(line: &str) -> bool {
    line.is_empty() || line.starts_with(['#', '!'])
}

/// A key ends at `=`, `:` or a space. No setting has an escaped one in its name.
fn split(line: &str) -> (&str, &str) {
    let end = line.find(|it: char| it == '=' || it == ':' || it.is_whitespace());
    let (key, rest) = line.split_at(end.unwrap_or(line.len()));
    let rest = rest.trim();
    (key, rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start())
}

/// Java refuses a `\u` without four digits. Here it is a `u`, because the key may be of no interest.
pub(super) fn unescape(text: &str) -> String {
    let (mut units, mut chars) = (Vec::new(), text.chars());
    while let Some(mut next) = chars.next() {
        if next == '\\' {
            let digits = chars.as_str().strip_prefix('u').and_then(|rest| rest.get(..4));
            if let Some(unit) = digits.and_then(|digits| u16::from_str_radix(digits, 16).ok()) {
                units.push(unit);
                chars.nth(4);
                continue;
            }
            next = match chars.next() {
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\x0c',
                other => other.unwrap_or(' '),
            };
        }
        units.extend_from_slice(next.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16_lossy(&units)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, want: &[&str]) {
        let found = entries(text).into_iter().map(|(line, key, value)| format!("{line} {key}={value}"));
        assert_eq!(Vec::from_iter(found), want, "{text}");
    }

    #[test]
    fn separators_escapes_and_continued_lines_are_those_of_java() {
        for line in ["a.b=c:1", " a.b : c\\:1 ", "a.b\tc:1", "a\\.b c:\\u0031", "a.\\\n  b=c\\\n\t:1\\"] {
            check(line, &["1 a.b=c:1"]);
        }
        check("# a\\\n! b\\\n\na.b\nc.d==\\\\\ne.f=\\ ", &["4 a.b=", "5 c.d==\\", "6 e.f="]);
        check("a.b=x,\\\n  y.z:1,\\\n#2\\\n\nc.d=e", &["1 a.b=x,y.z:1,#2", "5 c.d=e"]);
        check("a.b=ö\\t\\uD83D\\uDE00\\users", &["1 a.b=ö\t😀users"]);
    }

    #[test]
    fn a_backslash_does_not_hide_a_security_setting() {
        check("client.id=a\\\nsecurity.protocol=ssl", &["1 client.id=a", "2 security.protocol=ssl"]);
        check("a.b=x,\\\n ssl.example:1", &["1 a.b=x,ssl.example:1"]);
    }

    #[test]
    fn a_login_for_kcat_keeps_its_backslashes() {
        check(
            "sasl.username=corp\\tom\nsasl.password=a\\\\b\\\nssl.key.password=c\\\nsecurity.protocol=ssl",
            &[
                "1 sasl.username=corp\\tom",
                "2 sasl.password=a\\\\b\\",
                "3 ssl.key.password=c\\",
                "4 security.protocol=ssl",
            ],
        );
        check("sasl.password=pen\\\n  cil", &["1 sasl.password=pencil"]);
    }
}

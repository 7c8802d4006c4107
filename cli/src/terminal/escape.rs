//! Escaping of control characters, so that names from clients and files cannot act on a terminal or forge a
//! line of a log.

use std::borrow::Cow;
use std::io::{self, Write};

use serde::Serialize;

/// Whether a character acts instead of showing: C0, DEL, C1, a line separator, or a change of direction.
fn is_control(c: char) -> bool {
    let direction =
        matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || direction || matches!(c, '\u{2028}' | '\u{2029}')
}

/// The text on one line, with control characters written as `\n` or `\u{1b}`.
pub(crate) fn escaped(text: &str) -> Cow<'_, str> {
    if !text.contains(is_control) {
        return Cow::Borrowed(text);
    }
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if is_control(c) { safe.extend(c.escape_default()) } else { safe.push(c) }
    }
    Cow::Owned(safe)
}

/// Replaces `json` with the value as compact JSON and a newline. All control characters in the value become
/// escapes, from which a parser reads the same value.
pub(crate) fn write_json_line(json: &mut Vec<u8>, value: &impl Serialize) -> io::Result<()> {
    json.clear();
    serde_json::to_writer(&mut *json, value)?;
    escape_beyond_c0(json)?;
    json.write_all(b"\n")
}

/// JSON itself only requires escapes for C0. The other control characters can only occur inside strings.
fn escape_beyond_c0(json: &mut Vec<u8>) -> io::Result<()> {
    // In UTF-8, each of them starts with one of these bytes, which most text lacks.
    if !json.iter().fold(false, |found, byte| found | matches!(byte, 0x7f | 0xc2 | 0xd8 | 0xe2)) {
        return Ok(());
    }
    let unescaped = json.split_off(0);
    let mut text = str::from_utf8(&unescaped).map_err(io::Error::other)?;
    while let Some((at, c)) = text.char_indices().find(|(_, c)| is_control(*c)) {
        write!(json, "{}\\u{:04x}", &text[..at], u32::from(c))?;
        text = &text[at + c.len_utf8()..];
    }
    json.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\x1b[2J\r\n\t\0\x7f\u{9b}\u{202e}\u{2066}\u{2028}z";

    #[test]
    fn control_characters_are_escaped_and_other_text_is_not() {
        assert_eq!(escaped(HOSTILE), r"a\u{1b}[2J\r\n\t\u{0}\u{7f}\u{9b}\u{202e}\u{2066}\u{2028}z");
        let ordinary = "größer 注文 שלום e\u{301} 👩\u{200d}💻 \"a\\b\"";
        assert_eq!(escaped(ordinary), ordinary);
    }

    #[test]
    fn json_has_no_control_characters_and_the_same_value() {
        let mut json = Vec::new();
        write_json_line(&mut json, &HOSTILE).unwrap();
        assert!(json.strip_suffix(b"\n").unwrap().iter().all(u8::is_ascii_graphic), "{json:?}");
        assert_eq!(serde_json::from_slice::<String>(&json).unwrap(), HOSTILE);
    }

    #[test]
    fn each_control_character_is_escaped_when_it_is_the_only_one() {
        let mut json = Vec::new();
        for c in ('\x7f'..='\u{ffff}').filter(|c| is_control(*c)) {
            write_json_line(&mut json, &format!("é{c}€")).unwrap();
            assert_eq!(json, format!("\"é\\u{:04x}€\"\n", u32::from(c)).as_bytes());
        }
    }
}

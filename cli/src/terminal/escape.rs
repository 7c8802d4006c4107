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

/// Writes compact JSON in which all control characters are `\u` escapes. A parser reads the same values.
pub(crate) fn write_json(out: impl Write, value: &impl Serialize) -> io::Result<()> {
    value.serialize(&mut serde_json::Serializer::with_formatter(out, Json)).map_err(io::Error::from)
}

/// JSON itself only requires escapes for C0.
struct Json;

impl serde_json::ser::Formatter for Json {
    fn write_string_fragment<W: ?Sized + Write>(&mut self, out: &mut W, mut text: &str) -> io::Result<()> {
        // Most records are ASCII, which this test passes at the speed of memory.
        if !text.is_ascii() || text.as_bytes().contains(&0x7f) {
            while let Some((at, c)) = text.char_indices().find(|(_, c)| is_control(*c)) {
                write!(out, "{}\\u{:04x}", &text[..at], u32::from(c))?;
                text = &text[at + c.len_utf8()..];
            }
        }
        out.write_all(text.as_bytes())
    }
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
        write_json(&mut json, &HOSTILE).unwrap();
        assert!(json.iter().all(u8::is_ascii_graphic), "{json:?}");
        assert_eq!(serde_json::from_slice::<String>(&json).unwrap(), HOSTILE);
    }
}

//! Booleans: `true`, `Yes`, `ON`, `1` and their opposites.

/// Parses a boolean in any letter case.
pub(crate) fn parse(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" | "enable" | "enabled" => Ok(true),
        "false" | "f" | "no" | "n" | "off" | "0" | "disable" | "disabled" => Ok(false),
        _ => Err(format!("expected true or false (or yes, no, on, off, 1, 0), not {:?}", text.trim())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn booleans_are_read_in_every_usual_spelling() {
        assert!(["true", "True", "YES", "on", "1", "true\r"].iter().all(|text| parse(text) == Ok(true)));
        assert!(["false", "FALSE", "no", "Off", "0"].iter().all(|text| parse(text) == Ok(false)));
        assert!(["", "2", "ture"].iter().all(|text| parse(text).is_err()));
    }
}

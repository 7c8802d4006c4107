//! Clients' regular expressions, in the RE2 syntax that Kafka takes, with bounds on memory and time.

use std::time::{Duration, Instant};

use regex_automata::meta::Regex;
use regex_automata::util::syntax;

const REGEX_BYTES_MAX: usize = 32 << 10;
const COMPILED_BYTES_MAX: usize = 2 << 20;
/// The longest time for matching all names. Ordinary expressions need milliseconds.
const MATCHING_MAX: Duration = Duration::from_secs(10);

/// The items whose whole name matches, or what is wrong with the expression. This may block for a while.
pub(crate) fn matching<T>(
    regex: &str,
    items: impl IntoIterator<Item = T>,
    name: impl Fn(&T) -> &str,
) -> Result<Vec<T>, String> {
    let (regex, began, mut matched) = (compile(regex)?, Instant::now(), Vec::new());
    for item in items {
        if began.elapsed() > MATCHING_MAX {
            return Err(format!("matching takes more than {MATCHING_MAX:?}"));
        }
        matched.extend(regex.is_match(name(&item)).then_some(item));
    }
    Ok(matched)
}

fn compile(regex: &str) -> Result<Regex, String> {
    if regex.len() > REGEX_BYTES_MAX {
        return Err(format!("it is longer than {REGEX_BYTES_MAX} B"));
    }
    // RE2's `\w`, `\d` and `\b` are ASCII, and so are topic names. In other names, `.` matches one byte.
    let syntax = syntax::Config::new().unicode(false).utf8(false).octal(true);
    let regex = unquote(regex);
    // On its own first, because the parentheses below would balance `a)(b`.
    let last_line = |error: String| error.lines().last().unwrap_or_default().replace("error: ", "");
    syntax::parse_with(&regex, &syntax).map_err(|error| last_line(error.to_string()))?;
    let config = Regex::config().nfa_size_limit(Some(COMPILED_BYTES_MAX)).utf8_empty(false);
    let built = Regex::builder().syntax(syntax).configure(config).build(&format!(r"\A(?:{regex})\z"));
    built.map_err(|error| match error.size_limit() {
        Some(limit) => format!("it compiles to more than {limit} B"),
        None => error.to_string(),
    })
}

/// Rewrites RE2's `\Q...\E`, which Java's `Pattern.quote` produces, as single escapes.
fn unquote(regex: &str) -> String {
    let (mut result, mut rest) = (String::new(), regex);
    while let Some((before, escaped)) = rest.split_once('\\') {
        result.push_str(before);
        if let Some(quoted) = escaped.strip_prefix('Q') {
            let literal;
            (literal, rest) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            result.extend(literal.bytes().map(|byte| format!(r"\x{byte:02x}")));
        } else {
            let mut chars = escaped.chars();
            result.push('\\');
            result.extend(chars.next());
            rest = chars.as_str();
        }
    }
    result + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_must_match_the_whole_name() {
        for (regex, matching, other) in [
            ("orders", "orders", "orders-eu"),
            ("a|ab", "ab", "abc"),
            (r"(^a\.\w+)|(^b.*)", "a.x_1", "xb"),
            (r"(?i)\Qa.b\E-\d", "A.B-7", "axb-7"),
            (r"\\Q|[^a]", "b", "a"),
        ] {
            let compiled = compile(regex).unwrap();
            assert!(compiled.is_match(matching) && !compiled.is_match(other), "{regex}");
        }
    }

    #[test]
    fn invalid_and_oversized_expressions_are_rejected() {
        for regex in ["[", "a)(b", "*a", "(?=a)", "a\\", "((a{1000}){1000}){1000}", &"a".repeat(40_000)] {
            assert!(compile(regex).is_err(), "{regex}");
        }
    }
}

//! A regular expression and its replacement, with the meaning that they have in Java.

use regex_automata::meta::Regex;
use regex_automata::util::syntax;
use regex_automata::{Input, PatternID};

pub(super) struct Substitution {
    anywhere: Regex,
    whole: Regex,
    replacement: Vec<Piece>,
}

enum Piece {
    Literal(char),
    Group(usize),
}

impl Substitution {
    pub(super) fn new(pattern: &str, replacement: &str) -> Result<Substitution, String> {
        let pattern = translate(pattern)?;
        let anywhere = compile(&pattern)?;
        let whole = compile(&format!(r"\A(?:{pattern})\z"))?;
        Ok(Substitution { replacement: pieces(replacement, &anywhere)?, anywhere, whole })
    }

    /// If the pattern matches all of `text`, Kafka replaces each match that a search finds. Those can be
    /// shorter, and Java also finds an empty match right after another: `.*` matches twice.
    pub(super) fn apply(&self, text: &str) -> Option<Vec<u8>> {
        if !self.whole.is_match(text) {
            return None;
        }
        let (bytes, mut captures) = (text.as_bytes(), self.anywhere.create_captures());
        let (mut result, mut copied, mut next) = (Vec::new(), 0, 0);
        while let Some(from) = (next..=text.len()).find(|at| text.is_char_boundary(*at)) {
            self.anywhere.search_captures(&Input::new(text).range(from..), &mut captures);
            let Some(found) = captures.get_match() else { break };
            result.extend_from_slice(&bytes[copied..found.start()]);
            for piece in &self.replacement {
                match *piece {
                    Piece::Literal(character) => result.extend(character.to_string().bytes()),
                    Piece::Group(index) => {
                        result.extend_from_slice(
                            &bytes[captures.get_group(index).map_or(0..0, |it| it.range())],
                        );
                    }
                }
            }
            (copied, next) = (found.end(), found.end() + usize::from(found.is_empty()));
        }
        result.extend_from_slice(&bytes[copied..]);
        Some(result)
    }
}

fn compile(pattern: &str) -> Result<Regex, String> {
    // Java ignores only the case of ASCII letters. This library does that only when it matches bytes.
    let syntax = syntax::Config::new().unicode(!pattern.contains("(?i")).utf8(false);
    let built = Regex::builder().syntax(syntax).configure(Regex::config().utf8_empty(false)).build(pattern);
    built.map_err(|error| {
        let text = error.syntax_error().map_or_else(|| error.to_string(), ToString::to_string);
        let cause = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
        format!("invalid pattern: {cause}")
    })
}

/// Rewrites or refuses the syntax that has another meaning in this library.
fn translate(pattern: &str) -> Result<String, String> {
    let (mut result, mut characters, mut class_depth) = (String::new(), pattern.chars(), 0_usize);
    while let Some(character) = characters.next() {
        match character {
            '\\' => {
                result.push_str(&translate_escape(
                    characters.next().ok_or("the pattern ends in a backslash")?,
                )?);
                continue;
            }
            '[' => class_depth += 1,
            ']' => class_depth = class_depth.saturating_sub(1),
            '*' | '+' | '?' | '}' if class_depth == 0 && characters.as_str().starts_with('+') => {
                return Err("possessive quantifiers are not supported".to_owned());
            }
            _ => {}
        }
        result.push(character);
    }
    Ok(result)
}

fn translate_escape(letter: char) -> Result<String, String> {
    let class = |name: &str| format!("[[:{}{name}:]]", if letter.is_ascii_uppercase() { "^" } else { "" });
    Ok(match letter {
        'd' | 'D' => class("digit"),
        's' | 'S' => class("space"),
        'w' | 'W' => class("word"),
        'b' | 'B' => format!(r"(?-u:\{letter})"),
        '<' | '>' => letter.to_string(),
        'p' | 'P' | 'Q' | 'v' => return Err(format!(r"\{letter} is not supported")),
        _ => format!(r"\{letter}"),
    })
}

fn pieces(replacement: &str, regex: &Regex) -> Result<Vec<Piece>, String> {
    let (mut pieces, mut characters) = (Vec::new(), replacement.chars());
    while let Some(character) = characters.next() {
        pieces.push(match character {
            '\\' => Piece::Literal(characters.next().ok_or("the replacement ends in a backslash")?),
            '$' => {
                let (piece, rest) = reference(characters.as_str(), regex).ok_or(
                    r"a $ in the replacement names no group of the pattern; write \$ for the character",
                )?;
                characters = rest.chars();
                piece
            }
            _ => Piece::Literal(character),
        });
    }
    Ok(pieces)
}

/// Reads what follows a `$`, and returns the rest.
fn reference<'a>(text: &'a str, regex: &Regex) -> Option<(Piece, &'a str)> {
    if let Some(named) = text.strip_prefix('{') {
        let (name, rest) = named.split_once('}')?;
        return Some((Piece::Group(regex.group_info().to_index(PatternID::ZERO, name)?), rest));
    }
    let groups = regex.captures_len() - 1;
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let longest = (1..=digits).rev().find_map(|len| {
        let index = text[..len].parse::<usize>().ok().filter(|index| *index <= groups)?;
        Some((Piece::Group(index), &text[len..]))
    });
    // Kafka keeps a number that is too high as text, unless the pattern has no groups.
    longest.or((digits > 0 && groups > 0).then_some((Piece::Literal('$'), text)))
}

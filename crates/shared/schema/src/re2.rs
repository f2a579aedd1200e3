//! Regular expressions in Go's dialect: `\d`, `\w`, `\s` and `\b` are ASCII only, and `[` is a literal inside a class.
//!
//! Unlike in Go, nested repetition counts can multiply to more than 1,000. The compiled size is limited instead.

mod alphabet;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use regex::{Error, Regex, RegexBuilder};

use alphabet::Alphabet;

/// The size classes in bytes. The `regex` crate reveals the size of a compiled pattern only by whether it fits a limit.
const SIZE_CLASSES: [usize; 3] = [128 << 10, 1 << 20, 8 << 20];
/// The size limit of the pattern cache. When it is exceeded, the cache is cleared.
const MAX_CACHE_BYTES: usize = 256 << 20;
/// A pattern is parsed before its size is checked, and each `\pL` then takes kilobytes.
const MAX_UNICODE_CLASSES: usize = 1000;
const MAX_REPEAT_COUNT: u64 = 1000;
const MAX_PATTERN_BYTES: usize = 100 << 10;

/// Compiled patterns, each with whether a CEL rule has used it.
static PATTERN_CACHE: Mutex<BTreeMap<Arc<str>, (Pattern, bool)>> = Mutex::new(BTreeMap::new());

/// Frees the compiled patterns that no schema holds, such as those of deleted CRDs.
///
/// Those of CEL rules stay, because compiling them again would count towards a request's cost limit.
pub fn forget_unused() {
    let mut known = PATTERN_CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    known.retain(|_, (pattern, is_for_rule)| *is_for_rule || Arc::strong_count(&pattern.regex) > 1);
}

/// A compiled pattern. It is displayed as it was written.
#[derive(Clone, Debug)]
pub struct Pattern {
    written: Arc<str>,
    regex: Arc<Regex>,
    /// Set if the regex was compiled over a reduced alphabet.
    alphabet: Option<Arc<Alphabet>>,
    size_bytes: usize,
}

impl Pattern {
    pub fn new(pattern: &str) -> Result<Self, Error> {
        Self::cached(pattern, false).0
    }

    /// Whether the compiled pattern is in the smallest size class.
    pub(crate) fn is_small(&self) -> bool {
        self.size_bytes < SIZE_CLASSES[1]
    }

    /// Checks the syntax without compiling the pattern.
    pub(crate) fn is_well_formed(written: &str) -> bool {
        let built =
            translated(written).and_then(|pattern| RegexBuilder::new(&pattern).octal(true).size_limit(0).build());
        !matches!(built, Err(Error::Syntax(_)))
    }

    /// Rejects syntax that the `regex` crate accepts and Go does not: `a++`, `a{1024}`, `(?x)`. Stored patterns may
    /// still use it.
    pub(crate) fn check_dialect(written: &str) -> Result<(), Error> {
        const ESCAPE_OR_CLASS: &str = r"(?s)\\Q.*?(?:\\E|$)|\\x\{|\\.|\[\^?\]?(?:\[:\^?[a-z]+:\]|\\.|[^\]])*\]";
        const REPEAT: &str = r"([*+?]|\{(?:0|[1-9][0-9]*)(?:,(?:0|[1-9][0-9]*)?)?\})\??";
        static PIECES: LazyLock<Regex> = LazyLock::new(|| {
            let piece = format!(r"{ESCAPE_OR_CLASS}|\(\?[imsU-]*([xuR])?|{REPEAT}(?:{REPEAT})?");
            Regex::new(&piece).expect("a pattern written here compiles")
        });
        let is_large = |count: &str| count.parse::<u64>().is_ok_and(|count| count > MAX_REPEAT_COUNT);
        let mut passed = 0;
        for piece in PIECES.captures_iter(written) {
            let range = piece.get(0).map_or(0..0, |whole| whole.range());
            let has_no_operand = range.start == 0 || written[passed..range.start].ends_with(['(', '|']);
            passed = range.end;
            let why = match [1, 2, 3].map(|group| piece.get(group)) {
                [Some(_), ..] => "invalid or unsupported Perl syntax",
                [_, Some(_), None] if has_no_operand => "missing argument to repetition operator",
                [.., Some(_)] => "invalid nested repetition operator",
                [_, Some(repeat), _] if repeat.as_str().split(['{', ',', '}']).any(is_large) => "invalid repeat count",
                _ => continue,
            };
            return Err(syntax_error(&format!("{why}: `{}`", &piece[0])));
        }
        Ok(())
    }

    /// Returns the pattern of a CEL rule, and how many bytes had to be compiled: none, if it was known.
    pub(crate) fn for_rule(written: &str) -> (Result<Self, Error>, usize) {
        Self::cached(written, true)
    }

    fn cached(written: &str, is_for_rule: bool) -> (Result<Self, Error>, usize) {
        let known = || PATTERN_CACHE.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((pattern, was_for_rule)) = known().get_mut(written) {
            *was_for_rule |= is_for_rule;
            return (Ok(pattern.clone()), 0);
        }
        let pattern = match Self::compile(written) {
            Ok(pattern) => pattern,
            Err(error @ Error::CompiledTooBig(limit)) => return (Err(error), limit),
            Err(error) => return (Err(error), SIZE_CLASSES[0]),
        };
        let (mut known, size_bytes) = (known(), pattern.size_bytes);
        if known.values().map(|(known, _)| known.size_bytes).sum::<usize>() + size_bytes > MAX_CACHE_BYTES {
            known.clear();
        }
        known.insert(pattern.written.clone(), (pattern.clone(), is_for_rule));
        (Ok(pattern), size_bytes)
    }

    fn compile(written: &str) -> Result<Self, Error> {
        let build = |pattern: &str, alphabet: &Option<Arc<Alphabet>>, limit: usize| {
            let regex = Arc::new(RegexBuilder::new(pattern).octal(true).size_limit(limit).build()?);
            Ok(Self { written: written.into(), regex, alphabet: alphabet.clone(), size_bytes: limit + written.len() })
        };
        let is_settled = |built: &Result<Self, Error>| !matches!(built, Err(Error::CompiledTooBig(_)));
        let pattern = translated(written)?;
        let plain = build(&pattern, &None, SIZE_CLASSES[0]);
        if is_settled(&plain) {
            return plain;
        }
        let (alphabet, pattern) =
            Alphabet::of(&pattern).map_or((None, pattern), |(of, narrow)| (Some(of.into()), narrow));
        let mut tries = SIZE_CLASSES.into_iter().map(|limit| build(&pattern, &alphabet, limit));
        tries.find(is_settled).unwrap_or(Err(Error::CompiledTooBig(SIZE_CLASSES[SIZE_CLASSES.len() - 1])))
    }

    /// Returns an upper bound of the pattern's memory use.
    pub(crate) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub fn is_match(&self, text: &str) -> bool {
        self.regex.is_match(&self.to_reduced_alphabet(text))
    }

    /// Calls `read` with an iterator over the matches.
    pub(crate) fn find_all<'t, R>(
        &self,
        text: &'t str,
        read: impl FnOnce(&mut dyn Iterator<Item = &'t str>) -> R,
    ) -> R {
        read(&mut self.regex.find_iter(&self.to_reduced_alphabet(text)).map(|found| &text[found.range()]))
    }

    fn to_reduced_alphabet<'t>(&self, text: &'t str) -> Cow<'t, str> {
        self.alphabet
            .as_ref()
            .filter(|_| !text.is_ascii())
            .map_or(text.into(), |alphabet| alphabet.map_to_representatives(text).into())
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.written)
    }
}

fn translated(mut rest: &str) -> Result<String, Error> {
    let unicode_classes = rest.matches(r"\p").count() + rest.matches(r"\P").count();
    if rest.len() > MAX_PATTERN_BYTES || unicode_classes > MAX_UNICODE_CLASSES {
        return Err(syntax_error("expression too large"));
    }
    let mut out = String::with_capacity(rest.len());
    while let Some(sign) = take_char(&mut rest) {
        match sign {
            '\\' if rest.starts_with('Q') => {
                let (quoted, after) = rest[1..].split_once(r"\E").unwrap_or((&rest[1..], ""));
                out.push_str(&regex::escape(quoted));
                rest = after;
            }
            '\\' => out.push_str(&translate_escape(&mut rest)?),
            '[' => out.push_str(&translate_class(&mut rest)?),
            '(' => {
                out.push(sign);
                rest = skip_group_name(rest).unwrap_or(rest);
            }
            '{' if !is_repeat_count(rest) => out.push_str(r"\{"),
            _ => out.push(sign),
        }
    }
    Ok(out)
}

/// Skips a group's name, after the opening parenthesis. Names are never used, and Go allows duplicates.
fn skip_group_name(text: &str) -> Option<&str> {
    let named = text.strip_prefix("?P<").or_else(|| text.strip_prefix("?<"))?;
    let rest = named.trim_start_matches(|sign: char| sign.is_ascii_alphanumeric() || sign == '_');
    rest.strip_prefix('>').filter(|after| rest.len() < named.len() && !after.starts_with('?'))
}

fn take_char(rest: &mut &str) -> Option<char> {
    let sign = rest.chars().next()?;
    *rest = &rest[sign.len_utf8()..];
    Some(sign)
}

/// Consumes the text up to and including `end`, or all of it.
fn take_through<'t>(rest: &mut &'t str, end: char) -> &'t str {
    let taken = rest.split_inclusive(end).next().unwrap_or_default();
    *rest = &rest[taken.len()..];
    taken
}

/// Returns whether the text after a brace is a repetition count: `2}`, `2,}` or `2,3}`. Any other brace is a literal.
fn is_repeat_count(text: &str) -> bool {
    let digit = |sign: char| sign.is_ascii_digit();
    let rest = text.trim_start_matches(digit);
    rest.len() < text.len() && rest.strip_prefix(',').unwrap_or(rest).trim_start_matches(digit).starts_with('}')
}

/// Translates a class, after its opening bracket. Punctuation is escaped, because `&&`, `--` and `~~` are set
/// operations in Rust.
fn translate_class(rest: &mut &str) -> Result<String, Error> {
    let mut out = String::from("[");
    if rest.starts_with('^') {
        out.extend(take_char(rest));
    }
    // A bracket that comes first does not end the class.
    loop {
        let first = translate_class_member(rest)?;
        out.push_str(&first);
        let is_many = ["[", r"\p", r"\P"].iter().any(|begin| first.starts_with(begin));
        if !is_many && rest.starts_with('-') && !rest.starts_with("-]") {
            out.extend(take_char(rest));
            out.push_str(&translate_class_member(rest)?);
        }
        if rest.starts_with(']') {
            return Ok(out + take_through(rest, ']'));
        }
    }
}

fn translate_class_member(rest: &mut &str) -> Result<String, Error> {
    let name = |sign: char| sign.is_ascii_lowercase() || sign == '^';
    if rest.strip_prefix("[:").is_some_and(|named| named.trim_start_matches(name).starts_with(":]")) {
        return Ok(take_through(rest, ']').to_owned());
    }
    match take_char(rest).ok_or_else(|| syntax_error("missing closing ]"))? {
        '\\' if rest.starts_with(['b', 'B']) => Err(bad_escape(&rest[..1])),
        '\\' => translate_escape(rest),
        sign => Ok(regex::escape(&sign.to_string())),
    }
}

/// Translates an escape, after its backslash.
fn translate_escape(rest: &mut &str) -> Result<String, Error> {
    let sign = take_char(rest).ok_or_else(|| syntax_error("trailing backslash at end of expression: ``"))?;
    let octal_digits = rest.bytes().take(2).take_while(|digit| (b'0'..=b'7').contains(digit)).count();
    let with = |rest: &mut &str, more: usize| {
        ['\\', sign].into_iter().chain((0..more).filter_map(|_| take_char(rest))).collect()
    };
    Ok(match sign {
        'd' => "[0-9]".to_owned(),
        'D' => "[^0-9]".to_owned(),
        'w' => "[0-9A-Za-z_]".to_owned(),
        'W' => "[^0-9A-Za-z_]".to_owned(),
        's' => r"[\t\n\f\r ]".to_owned(),
        'S' => r"[^\t\n\f\r ]".to_owned(),
        'b' | 'B' => format!(r"(?-u:\{sign})"),
        'p' | 'P' if rest.starts_with("{^") => format!(r"[^\{sign}{{{}]", &take_through(rest, '}')[2..]),
        'p' | 'P' | 'x' if rest.starts_with('{') => format!(r"\{sign}{}", take_through(rest, '}')),
        'p' | 'P' => with(rest, 1),
        'x' => with(rest, 2),
        // A single digit would be a backreference.
        '0'..='7' if sign == '0' || octal_digits > 0 => with(rest, octal_digits),
        'a' | 'f' | 'n' | 'r' | 't' | 'v' | 'A' | 'z' => with(rest, 0),
        _ if sign.is_ascii() && !sign.is_ascii_alphanumeric() => regex::escape(&sign.to_string()),
        _ => return Err(bad_escape(sign)),
    })
}

fn bad_escape(sign: impl fmt::Display) -> Error {
    syntax_error(&format!(r"invalid escape sequence: `\{sign}`"))
}

fn syntax_error(why: &str) -> Error {
    Error::Syntax(format!("error parsing regexp: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_go_reads_them() {
        let check = |pattern: &str, text: &str, expected: bool| {
            let regex = Pattern::new(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
            assert_eq!(regex.is_match(text), expected, "{pattern} {text}");
        };
        check(r"^\w+$", "é", false);
        check(r"^\d+$", "٣", false);
        check("^(?P<n>a)|(?<n>b)$", "b", true);
        check(r"^.$", "é", true);
        check(r"^[\w.-]+$", "a.b-c_1", true);
        check(r"^[^\d]$", "1", false);
        check(r"^[a[]$", "[", true);
        check(r"^[]a]$", "]", true);
        check(r"^[a&&b]$", "&", true);
        check(r"^[[:alpha:]]$", "b", true);
        check(r"^\\d$", "\\d", true);
        check(r"^a\.b$", "a.b", true);
        check(r"\bb\b", "a b c", true);
        check(r"^\${[a-z]+}a{,3}b{1,2}$", "${x}a{,3}bb", true);
        check(r"^\Qa.b\E$", "axb", false);
        check(r"^\<[^\<\>]+\>$", "<a>", true);
        check(r"^[\000-\177]\x{41}[\x41-\x42-z]$", "aA-", true);
        check(r"^[+--][\w-.][\pL-_]\p{^L}$", ",--1", true);
        check(r"^[\p{L}\p{Z}\p{N}_.:/=+\-@]{1,256}$", "é 1", true);
        for bad in ["(", &r"\pL".repeat(1001), "[a", r"\u0020", r"(a)\1", "\\"] {
            assert!(Pattern::new(bad).is_err() && !Pattern::is_well_formed(bad), "{bad}");
        }
    }

    #[test]
    fn compiled_once() {
        assert_eq!([(); 2].map(|()| Pattern::for_rule("^once$").1 > 0), [true, false]);
    }

    #[test]
    fn only_patterns_that_nothing_uses_are_freed() {
        let [held, dropped, shared] =
            ["^held$", "^dropped$", "^shared$"].map(|it| Pattern::new(it).expect("a pattern"));
        let [own, shared_by_rule] = ["^rule$", "^shared$"].map(|it| Pattern::for_rule(it).0.expect("a pattern"));
        let compiled = [dropped, own, shared_by_rule].map(|pattern| Arc::downgrade(&pattern.regex));
        drop(shared);
        forget_unused();
        assert_eq!(compiled.map(|regex| regex.upgrade().is_some()), [false, true, true]);
        assert!(Arc::ptr_eq(&held.regex, &Pattern::new("^held$").expect("a pattern").regex));
    }

    #[test]
    fn a_thousand_letters_take_little_room() {
        let pattern = Pattern::new(r"^\p{L}{1,1000}$").expect("a pattern");
        assert!(pattern.size_bytes < 2 << 20, "{}", pattern.size_bytes);
        assert_eq!(
            ["aé語", "aé1", "→", &"é".repeat(1001)].map(|text| pattern.is_match(text)),
            [true, false, false, false]
        );
    }
}

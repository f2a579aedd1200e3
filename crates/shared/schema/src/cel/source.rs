//! Parses an expression. The parser reads `!!a` as `!a` and `--a` as `-a`, and mishandles quotes inside strings, so the
//! text is first rewritten to an equivalent without these.

use kube_cel::cel::IdedExpr;
use kube_cel::cel::parser::Parser;

use super::size;

/// After a syntax error the parser skips arbitrary text, so the depth of its tree cannot be estimated. Each level takes
/// at least two characters, though, and only the used part of a stack takes memory.
const STACK_BYTES_PER_CHARACTER: usize = 8 << 10;
/// Limits the errors, because each includes its whole source line.
const MAX_ERRORS: usize = 10;

pub(crate) fn parse(written: &str) -> Result<IdedExpr, String> {
    size::check(written).map_err(|error| format!("ERROR: {error}"))?;
    let text = normalize(written);
    let parse = move || {
        Parser::default().enable_optional_syntax(true).parse(&text).map_err(|mut found| {
            found.errors.truncate(MAX_ERRORS);
            found.to_string().replace("\n| ", "\n | ")
        })
    };
    let stack = super::STACK_BYTES + written.chars().count() * STACK_BYTES_PER_CHARACTER;
    let parsing = std::thread::Builder::new().stack_size(stack).spawn(parse);
    let parsed = parsing.map_err(|error| format!("ERROR: failed to start the CEL parser thread: {error}"))?.join();
    parsed.unwrap_or_else(|_| Err("ERROR: Syntax error".to_owned()))
}

/// Adds the source line and a caret to an error about an unknown name. The parser keeps no positions, so this works
/// only if the name occurs once.
pub(super) fn add_source_position(error: &str, text: &str) -> String {
    let marked = || {
        let message = error.strip_prefix("ERROR: ")?;
        let name =
            message.strip_prefix("undeclared reference to '").or_else(|| message.strip_prefix("undefined field '"))?;
        let at = position(name.split('\'').next()?, text)?;
        let (row, before) = text[..at].split('\n').enumerate().last()?;
        let (line, column) = (text.lines().nth(row)?, before.chars().count());
        Some(format!("ERROR: <input>:{}:{}: {message}\n | {line}\n | {}^", row + 1, column + 1, ".".repeat(column)))
    };
    marked().unwrap_or_else(|| error.to_owned())
}

/// Returns the position of a name. As upstream, that is the parenthesis for a call, and the dot for a field.
fn position(name: &str, text: &str) -> Option<usize> {
    let in_word = |c: char| c.is_alphanumeric() || c == '_';
    let around = text.match_indices(name).map(|(at, _)| (&text[..at], &text[at + name.len()..]));
    let mut words = around.filter(|(before, after)| !before.ends_with(in_word) && !after.starts_with(in_word));
    let (before, after) = words.next().filter(|_| words.next().is_none())?;
    Some(if after.starts_with('(') { before.len() + name.len() } else { before.trim_end_matches(['.', '?']).len() })
}

/// Skips white space and comments.
fn skip_blank(mut text: &str) -> &str {
    while let Some(comment) = text.trim_start().strip_prefix("//") {
        text = comment.trim_start_matches(|c| c != '\n');
    }
    text.trim_start()
}

fn normalize(text: &str) -> String {
    let (mut out, mut rest) = (String::with_capacity(text.len()), text);
    let mut follows_operand = false;
    while let Some(c) = rest.chars().next() {
        let after = &rest[c.len_utf8()..];
        if rest.starts_with("//") {
            rest = rest.trim_start_matches(|c| c != '\n');
            continue;
        }
        rest = match c {
            '"' | '\'' => rewrite_string_literal(rest, c, &mut out),
            '0' if after.starts_with('x') && out.trim_end().ends_with('-') => rewrite_hex_literal(rest, &mut out),
            '!' | '-' if !follows_operand && skip_blank(after).starts_with(c) => {
                out.push_str("  ");
                &skip_blank(after)[1..]
            }
            _ => {
                out.push(c);
                after
            }
        };
        if !c.is_whitespace() {
            follows_operand = c.is_alphanumeric() || "_)]}'\"".contains(c);
        }
    }
    out
}

/// The parser cannot read `-0x10`. Returns what follows the number.
fn rewrite_hex_literal<'t>(text: &'t str, out: &mut String) -> &'t str {
    let rest = text[2..].trim_start_matches(|c: char| c.is_ascii_hexdigit());
    let written = &text[..text.len() - rest.len()];
    out.push_str(&u64::from_str_radix(&written[2..], 16).map_or_else(|_| written.to_owned(), |n| n.to_string()));
    rest
}

/// Rewrites the string literal at the start of `text` without raw or triple-quote syntax. Returns the remaining text.
fn rewrite_string_literal<'t>(text: &'t str, quote: char, out: &mut String) -> &'t str {
    let raw = out.ends_with(['r', 'R']);
    let rest = size::skip_string(&text[1..], quote, raw);
    let written = &text[..text.len() - rest.len()];
    let quotes = &text[..if text.starts_with(&quote.to_string().repeat(3)) { 3 } else { 1 }];
    let Some(within) = written[quotes.len()..].strip_suffix(quotes) else {
        out.push_str(written);
        return rest;
    };
    out.truncate(out.len() - usize::from(raw));
    // Directly after another string, these quotes would form a triple quote.
    if out.ends_with(quote) {
        out.push(' ');
    }
    out.push(quote);
    let mut chars = within.chars().peekable();
    while let Some(c) = chars.next() {
        let by_number = match c {
            '\\' if !raw => chars.next_if(|next| unescape_char(*next).is_some()).and_then(unescape_char),
            '\\' | '"' | '\'' | '\n' | '\r' => Some(c),
            _ => None,
        };
        match by_number {
            Some(c) => out.push_str(&format!("\\x{:02x}", u32::from(c))),
            None if c == '\\' && chars.next_if_eq(&'X').is_some() => out.push_str("\\x"),
            None => out.push(c),
        }
    }
    out.push(quote);
    rest
}

fn unescape_char(c: char) -> Option<char> {
    match c {
        '\\' | '"' | '\'' => Some(c),
        'n' => Some('\n'),
        'r' => Some('\r'),
        't' => Some('\t'),
        'a' => Some('\x07'),
        'b' => Some('\x08'),
        'f' => Some('\x0c'),
        'v' => Some('\x0b'),
        '?' | '`' => Some(c),
        _ => None,
    }
}

//! From a text to its tree. The parser takes `!!a` for `!a` and `--a` for `-a`, and misreads quotes within strings, so it
//! is given a text that means the same and has none of these.

use kube_cel::cel::IdedExpr;
use kube_cel::cel::parser::Parser;

use super::size;

pub(crate) fn parse(text: &str) -> Result<IdedExpr, String> {
    size::check(text).map_err(|error| format!("ERROR: {error}"))?;
    let parse = |text: &str| Parser::default().enable_optional_syntax(true).parse(text);
    parse(&plain(text)).map_err(|error| error.to_string().replace("\n| ", "\n | "))
}

fn plain(text: &str) -> String {
    let (mut out, mut rest) = (String::with_capacity(text.len()), text);
    let mut behind_operand = false;
    while let Some(sign) = rest.chars().next() {
        let after = &rest[sign.len_utf8()..];
        if rest.starts_with("//") {
            rest = rest.trim_start_matches(|sign| sign != '\n');
            continue;
        }
        rest = match sign {
            '"' | '\'' => literal(rest, sign, &mut out),
            '!' | '-' if !behind_operand && after.trim_start().starts_with(sign) => {
                out.push_str("  ");
                &after.trim_start()[1..]
            }
            _ => {
                out.push(sign);
                after
            }
        };
        if !sign.is_whitespace() {
            behind_operand = sign.is_alphanumeric() || "_)]}'\"".contains(sign);
        }
    }
    out
}

/// Writes the string that `text` begins with as one that is neither raw nor in three quotes; returns what follows.
fn literal<'t>(text: &'t str, quote: char, out: &mut String) -> &'t str {
    let raw = out.ends_with(['r', 'R']);
    let rest = size::behind_text(&text[1..], quote, raw);
    let written = &text[..text.len() - rest.len()];
    let quotes = &text[..if text.starts_with(&quote.to_string().repeat(3)) { 3 } else { 1 }];
    let Some(within) = written[quotes.len()..].strip_suffix(quotes) else {
        out.push_str(written);
        return rest;
    };
    out.truncate(out.len() - usize::from(raw));
    out.push(quote);
    let mut signs = within.chars().peekable();
    while let Some(sign) = signs.next() {
        let by_number = match sign {
            '\\' if !raw => signs.next_if(|next| escaped(*next).is_some()).and_then(escaped),
            '\\' | '"' | '\'' | '\n' | '\r' => Some(sign),
            _ => None,
        };
        match by_number {
            Some(sign) => out.push_str(&format!("\\x{:02x}", u32::from(sign))),
            None => out.push(sign),
        }
    }
    out.push(quote);
    rest
}

fn escaped(sign: char) -> Option<char> {
    match sign {
        '\\' | '"' | '\'' => Some(sign),
        'n' => Some('\n'),
        'r' => Some('\r'),
        't' => Some('\t'),
        _ => None,
    }
}

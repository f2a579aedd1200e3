//! Detects YAML that is indented with Unicode spaces, as happens when it is copied from a web page.
//!
//! YAML reads such a space as part of the key that follows, so the parser reports an unrelated error, or none.

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

/// Fails with a message that names the first such character and its line. The content of strings is not checked.
pub fn check(yaml: &str) -> Result<(), String> {
    let mut suspects = unicode_indents(yaml).peekable();
    if yaml.is_ascii() || suspects.peek().is_none() {
        return Ok(());
    }
    let is_valid = Parser::new_from_str(yaml).all(|event| event.is_ok());
    let strings = Parser::new_from_str(yaml).map_while(Result::ok).filter_map(|(event, span)| match event {
        // An unquoted string may continue with the character on a later line, but may not start with it.
        Event::Scalar { style: ScalarStyle::Plain { .. }, .. } => {
            span.byte_range().filter(|_| is_valid).map(|at| at.start + 1..at.end)
        }
        Event::Scalar { .. } => span.byte_range(),
        _ => None,
    });
    let mut strings = strings.peekable();
    for (line, offset, space) in suspects {
        while strings.next_if(|string| string.end <= offset).is_some() {}
        if !strings.peek().is_some_and(|string| string.contains(&offset)) {
            let name = if matches!(space, '\u{a0}' | '\u{2007}' | '\u{202f}') { "non-breaking" } else { "Unicode" };
            let code = u32::from(space);
            return Err(format!("line {line} is indented with a {name} space (U+{code:04X}); use ordinary spaces"));
        }
    }
    Ok(())
}

/// The line number, byte offset and value of the first non-ASCII space in each line's indentation.
fn unicode_indents(yaml: &str) -> impl Iterator<Item = (usize, usize, char)> {
    let (mut end, mut number) = (0, 0);
    yaml.split_inclusive(['\n', '\r']).filter_map(move |line| {
        let completes_crlf = line == "\n" && yaml[..end].ends_with('\r');
        number += usize::from(!completes_crlf);
        end += line.len();
        let rest = line.trim_start_matches([' ', '\t']);
        let space = rest.chars().next().filter(|c| c.is_whitespace() && !c.is_ascii())?;
        Some((number, end - rest.len(), space))
    })
}

#[cfg(test)]
mod tests {
    use super::check;

    #[test]
    fn the_character_and_its_line_are_named() {
        for (yaml, line) in [
            ("metadata:\n~~name: a\n", 2),
            ("kind: Pod\r\nmetadata:\r\n~ name: a\r\n", 3),
            ("kind: Pod\rmetadata:\r~ name: a\r", 3),
            ("a:\n  b: c\n   ~d: e\n", 3),
            ("a: |\n~~text\n", 2),
            ("é: |\n  ~text\nb:\n~~- c\n", 4),
        ] {
            let expected = format!("line {line} is indented with a non-breaking space (U+00A0); use ordinary spaces");
            assert_eq!(check(&yaml.replace('~', "\u{a0}")), Err(expected), "{yaml:?}");
        }
    }

    #[test]
    fn strings_may_contain_the_character() {
        for yaml in ["a: |\n  ~x\n  ~y\nb: c\n", "a: >\n  x\n  ~\n", "a: 'x\n  ~y'\n", "a: x\n  ~y\n", "a: x~y\n", ""] {
            assert_eq!(check(&yaml.replace('~', "\u{a0}")), Ok(()), "{yaml:?}");
        }
    }
}

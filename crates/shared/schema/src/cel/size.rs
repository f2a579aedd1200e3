//! Limits the length and depth of an expression. The parser and evaluator recurse for each level, and a stack overflow
//! aborts the process, so the depth is estimated from the source text first.

/// Both limits equal upstream's.
const MAX_CODE_POINTS: usize = 100_000;
pub(super) const MAX_DEPTH: usize = 250;

/// Counts the consecutive operators within one pair of brackets, by precedence. Each adds a level to the syntax tree.
#[derive(Default)]
struct OperatorDepth {
    conditionals: usize,
    others: usize,
    members: usize,
    /// The depth of the bracketed operands. Later operators add levels on top of it.
    below: usize,
    /// The greatest depth so far within this pair of brackets.
    deepest: usize,
}

impl OperatorDepth {
    fn depth(&self) -> usize {
        self.conditionals + self.others + self.members
    }

    fn operator(&mut self, c: char) {
        match c {
            ',' => *self = OperatorDepth { deepest: self.deepest, ..OperatorDepth::default() },
            // The parser builds a balanced tree for `&&` and `||`, so a chain of them adds little depth.
            '&' | '|' => (self.others, self.members) = (0, 0),
            '?' | ':' => *self = OperatorDepth { conditionals: self.conditionals + 1, others: 0, members: 0, ..*self },
            '+' | '-' | '*' | '/' | '%' | '<' | '>' | '=' | '!' => (self.others, self.members) = (self.others + 1, 0),
            '.' => self.members += 1,
            _ => {}
        }
    }
}

/// Checks the limits, and returns upstream's error message.
pub fn check(text: &str) -> Result<(), String> {
    let size = text.chars().count();
    if size > MAX_CODE_POINTS {
        return Err(format!("expression code point size exceeds limit: size: {size}, limit {MAX_CODE_POINTS}"));
    }
    if exceeds_max_depth(text) { Err(too_deep()) } else { Ok(()) }
}

pub(super) fn too_deep() -> String {
    format!("expression recursion limit exceeded: {MAX_DEPTH}")
}

fn exceeds_max_depth(text: &str) -> bool {
    let mut around: Vec<OperatorDepth> = Vec::new();
    let (mut chain, mut outside) = (OperatorDepth::default(), 0);
    let (mut rest, mut before) = (text.chars(), ' ');
    while let Some(c) = rest.next() {
        match c {
            '"' | '\'' => rest = skip_string(rest.as_str(), c, matches!(before, 'r' | 'R')).chars(),
            '/' if rest.as_str().starts_with('/') => _ = rest.find(|c| *c == '\n'),
            '(' | '[' | '{' => {
                outside += chain.depth() + 1;
                around.push(std::mem::take(&mut chain));
            }
            ')' | ']' | '}' => {
                let closed = std::mem::replace(&mut chain, around.pop().unwrap_or_default());
                outside = outside.saturating_sub(chain.depth() + 1);
                chain.members += 1;
                chain.below = chain.below.max(closed.deepest);
            }
            // `in` is counted as an operator. It may be part of a name, which only overestimates the depth.
            'n' if before == 'i'
                && !rest.as_str().starts_with(|next: char| next.is_ascii_alphanumeric() || next == '_') =>
            {
                chain.others += 1
            }
            // `==` is a single operator.
            '=' if c == before => {}
            _ => chain.operator(c),
        }
        before = c;
        chain.deepest = chain.deepest.max(chain.depth() + chain.below);
        if outside + chain.deepest > MAX_DEPTH {
            return true;
        }
    }
    false
}

/// Returns the text after a string literal whose opening quote has been consumed. A raw string has no escapes.
pub(super) fn skip_string(rest: &str, quote: char, raw: bool) -> &str {
    let three = quote.to_string().repeat(3);
    let (within, end) = rest.strip_prefix(&three[1..]).map_or((rest, &three[2..]), |within| (within, &three));
    let mut chars = within.chars();
    while !chars.as_str().starts_with(end) {
        match chars.next() {
            Some('\\') if !raw => _ = chars.next(),
            // The string is unterminated, and the parser continues on the next line.
            Some('\n' | '\r') if end.len() == 1 => return chars.as_str(),
            None => return "",
            Some(_) => {}
        }
    }
    &chars.as_str()[end.len()..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_not_length_count() {
        let chained = |part: &str, times: usize| [part.repeat(times).as_str(), "1"].concat();
        let nested = |times: usize| "(".repeat(times) + "1" + &")".repeat(times);
        for deep in [
            chained("1+", 251),
            chained("1in ", 251),
            chained("!", 251),
            nested(251),
            format!("(({})+{})", chained("1+", 150), chained("1+", 150)),
            format!("// it's\n{}", nested(251)),
            format!(r"r'\' + {}", nested(251)),
            format!("'''it's''' + {}", nested(251)),
            chained("a ? b : ", 251),
            "a".to_owned() + &".a".repeat(251),
        ] {
            assert_eq!(check(&deep), Err("expression recursion limit exceeded: 250".to_owned()), "{deep}");
        }
        let long = "object.spec.replicas == 1 && has(object.spec.x) && ".repeat(100) + "true";
        for fine in [
            chained("1+", 250),
            nested(250),
            long,
            chained("a || ", 300),
            format!("[{}]", "a.b+1,".repeat(900)),
            format!("'{}'", "(".repeat(900)),
        ] {
            assert_eq!(check(&fine), Ok(()), "{fine}");
        }
        assert!(check(&" ".repeat(100_001)).is_err_and(|error| error.ends_with("size: 100001, limit 100000")));
        assert!(
            exceeds_max_depth(&format!(r"'\\' + {}", nested(251)))
                && !exceeds_max_depth(&format!(r"'\'{}'", nested(251)))
        );
    }
}

//! Rewrites large patterns over a reduced alphabet.
//!
//! `regex` builds byte-level automata. `\pL` has about 650 ranges and compiles to 45 KB, and `\pL{1,1000}` repeats that
//! a thousand times. A pattern cannot distinguish characters that belong to exactly the same classes, so one character
//! can represent them all, in both the pattern and the text.

use std::collections::{BTreeMap, BTreeSet};

use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Capture, Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Repetition};

/// Limits the classes, because each is tested against each character range.
const MAX_CLASSES: usize = 64;
/// The characters at which UTF-8 needs one more byte. A representative has the same length, so offsets in the text do
/// not change.
const LONGER: [char; 3] = ['\u{80}', '\u{800}', '\u{10000}'];

/// The first character of each range, in order, with the range's representative. ASCII represents itself.
#[derive(Debug)]
pub(super) struct Alphabet(Vec<(char, char)>);

impl Alphabet {
    /// Returns the alphabet and the rewritten pattern, or `None` if the pattern is malformed or has too many classes.
    pub fn of(pattern: &str) -> Option<(Self, String)> {
        let tree = ParserBuilder::new().octal(true).build().parse(pattern).ok()?;
        let mut classes = BTreeSet::new();
        collect(&tree, &mut classes);
        if classes.len() > MAX_CLASSES {
            return None;
        }
        let ends = classes.iter().flatten().flat_map(|range| [Some(range.start()), (range.end()..=char::MAX).nth(1)]);
        let starts: BTreeSet<char> = ends.flatten().filter(|letter| !letter.is_ascii()).chain(LONGER).collect();
        let mut standing = BTreeMap::new();
        let run = |start: char| {
            let within: Vec<bool> = classes.iter().map(|class| contains(class, start)).collect();
            (start, *standing.entry((start.len_utf8(), within)).or_insert(start))
        };
        let runs = starts.into_iter().map(run).collect();
        let letters = standing.into_values().map(|letter| ClassUnicodeRange::new(letter, letter));
        let letters = ClassUnicode::new(letters.chain([ClassUnicodeRange::new('\0', '\x7f')]));
        Some((Self(runs), restrict_classes(tree, &letters).to_string()))
    }

    pub fn map_to_representatives(&self, text: &str) -> String {
        let run = |letter: char| self.0[..self.0.partition_point(|(start, _)| *start <= letter)].last();
        text.chars().map(|letter| run(letter).map_or(letter, |(_, standing)| *standing)).collect()
    }
}

fn contains(class: &[ClassUnicodeRange], letter: char) -> bool {
    class.get(class.partition_point(|range| range.end() < letter)).is_some_and(|range| range.start() <= letter)
}

/// Collects the classes with non-ASCII characters. A literal character is its own class.
fn collect(tree: &Hir, classes: &mut BTreeSet<Vec<ClassUnicodeRange>>) {
    match tree.kind() {
        HirKind::Class(Class::Unicode(class)) if !class.is_ascii() => drop(classes.insert(class.ranges().to_vec())),
        HirKind::Literal(literal) => {
            let text = String::from_utf8_lossy(&literal.0);
            classes.extend(text.chars().filter(|c| !c.is_ascii()).map(|c| vec![ClassUnicodeRange::new(c, c)]));
        }
        other => other.subs().iter().for_each(|part| collect(part, classes)),
    }
}

fn restrict_classes(tree: Hir, letters: &ClassUnicode) -> Hir {
    let all = |parts: Vec<Hir>| parts.into_iter().map(|part| restrict_classes(part, letters)).collect();
    match tree.into_kind() {
        HirKind::Class(Class::Unicode(mut class)) => {
            class.intersect(letters);
            Hir::class(Class::Unicode(class))
        }
        HirKind::Repetition(of) => {
            Hir::repetition(Repetition { sub: Box::new(wrap_in_group(restrict_classes(*of.sub, letters))), ..of })
        }
        HirKind::Capture(of) => restrict_classes(*of.sub, letters),
        HirKind::Concat(parts) => Hir::concat(all(parts)),
        HirKind::Alternation(parts) => Hir::alternation(all(parts)),
        HirKind::Class(bytes) => Hir::class(bytes),
        HirKind::Literal(literal) => Hir::literal(literal.0),
        HirKind::Look(look) => Hir::look(look),
        HirKind::Empty => Hir::empty(),
    }
}

/// Without a group `(?:a{2})?` would be printed as `a{2}?`, which is another pattern.
fn wrap_in_group(tree: Hir) -> Hir {
    match tree.kind() {
        HirKind::Repetition(_) => Hir::capture(Capture { index: 1, name: None, sub: Box::new(tree) }),
        _ => tree,
    }
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    #[test]
    fn the_same_is_found_at_the_same_places() {
        let text = "aé É1٣ 語\n𝒜ß_K\u{212a}→\u{d7ff}\u{e000}\u{10ffff}éé";
        let places = |pattern: &str, text: &str| {
            Regex::new(pattern).expect("a pattern").find_iter(text).map(|found| found.range()).collect::<Vec<_>>()
        };
        let patterns = [
            r"\pL{1,3}",
            r"[^\pL]+",
            r"é+|\pN",
            r"(?i)[ék]",
            r".$",
            r"(?-u:\b)\p{Lu}?",
            r"(\pL{2})?",
            r"(?:\pL{2})?",
            r"(aé|É)+(1|\pN.)*",
        ];
        for pattern in patterns {
            let (alphabet, narrow) = Alphabet::of(pattern).expect("few classes");
            assert_eq!(
                places(&narrow, &alphabet.map_to_representatives(text)),
                places(pattern, text),
                "{pattern} as {narrow}"
            );
        }
    }
}

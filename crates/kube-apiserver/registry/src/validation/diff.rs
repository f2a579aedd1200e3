//! The unified diff at the end of the error about a changed immutable spec.

use std::fmt::Write as _;

/// Unchanged lines on either side of a change.
const CONTEXT_LINES: usize = 3;
/// If the changed region has more pairs of an old and a new line than this, all of its lines are shown as changed.
const MAX_LINE_PAIRS: usize = 1 << 20;
/// A diff is cut off after so many lines.
const MAX_LINES: usize = 2000;

/// A line after its sign: ` `, `-` or `+`.
type Line<'a> = (char, &'a str);

pub fn unified(old: &str, new: &str) -> String {
    let lines = diff_lines(&old.lines().collect::<Vec<_>>(), &new.lines().collect::<Vec<_>>());
    let changes: Vec<usize> = (0..lines.len()).filter(|at| lines[*at].0 != ' ').take(MAX_LINES).collect();
    let mut out = String::new();
    for hunk in changes.chunk_by(|one, next| next - one <= 2 * CONTEXT_LINES + 1) {
        let (from, to) =
            (hunk[0].saturating_sub(CONTEXT_LINES), lines.len().min(hunk[hunk.len() - 1] + CONTEXT_LINES + 1));
        let [old, new] = ['+', '-'].map(|other| {
            let count = |lines: &[Line<'_>]| lines.iter().filter(|(sign, _)| *sign != other).count();
            format!("{},{}", count(&lines[..from]) + 1, count(&lines[from..to]))
        });
        let _ = writeln!(out, "@@ -{old} +{new} @@");
        for (sign, line) in &lines[from..to] {
            let _ = writeln!(out, "{sign}{line}");
        }
    }
    out
}

fn diff_lines<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<Line<'a>> {
    let head = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let tail = old[head..].iter().rev().zip(new[head..].iter().rev()).take_while(|(a, b)| a == b).count();
    let middle = align_by_lcs(&old[head..old.len() - tail], &new[head..new.len() - tail]);
    [with_sign(' ', &old[..head]), middle, with_sign(' ', &old[old.len() - tail..])].concat()
}

fn with_sign<'a>(sign: char, lines: &[&'a str]) -> Vec<Line<'a>> {
    lines.iter().map(|line| (sign, *line)).collect()
}

fn align_by_lcs<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<Line<'a>> {
    if (old.len() + 1).saturating_mul(new.len() + 1) > MAX_LINE_PAIRS {
        return [with_sign('-', old), with_sign('+', new)].concat();
    }
    // `common[i][j]` is the length of the longest common subsequence of `old[i..]` and `new[j..]`.
    let mut common = vec![vec![0_u16; new.len() + 1]; old.len() + 1];
    for i in (0..old.len()).rev() {
        for j in (0..new.len()).rev() {
            common[i][j] =
                if old[i] == new[j] { common[i + 1][j + 1] + 1 } else { common[i + 1][j].max(common[i][j + 1]) };
        }
    }
    let (mut i, mut j, mut lines) = (0, 0, Vec::new());
    while i < old.len() && j < new.len() {
        let changed = if common[i + 1][j] >= common[i][j + 1] { ('-', old[i]) } else { ('+', new[j]) };
        let line = if old[i] == new[j] { (' ', old[i]) } else { changed };
        i += usize::from(line.0 != '+');
        j += usize::from(line.0 != '-');
        lines.push(line);
    }
    [lines, with_sign('-', &old[i..]), with_sign('+', &new[j..])].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(old: &str, new: &str, expected: &str) {
        assert_eq!(unified(&old.replace(' ', "\n"), &new.replace(' ', "\n")).replace('\n', "|"), expected);
    }

    #[test]
    fn changes_that_are_near_share_a_hunk() {
        check("a b", "a b", "");
        check("a b c", "x b c d", "@@ -1,3 +1,4 @@|-a|+x| b| c|+d|");
        check("a 1 2 3 4 5 6 7", "1 2 3 4 5 6 7 b", "@@ -1,4 +1,3 @@|-a| 1| 2| 3|@@ -6,3 +5,4 @@| 5| 6| 7|+b|");
    }

    #[test]
    fn long_texts_make_a_short_diff() {
        assert!(unified(&"a\n".repeat(100_000), &"b\n".repeat(100_000)).lines().count() < 2 * MAX_LINES);
    }
}

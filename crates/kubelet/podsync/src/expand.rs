//! Expands `$(NAME)` in commands, arguments and environment values. Unknown names are left as they are, and `$$` is
//! `$`.

use k8s_openapi::api::core::v1::Container;

/// Limits the result, because forty variables that each reference the previous one twice expand to a terabyte. It is
/// more than the kernel accepts for arguments and environment together.
pub(crate) const MAX_BYTES: usize = 8 << 20;

pub fn check_size(bytes: usize) -> Result<(), String> {
    if bytes > MAX_BYTES {
        Err(format!("container arguments or environment variables total more than {} MiB", MAX_BYTES >> 20))
    } else {
        Ok(())
    }
}

/// Expands each element of a command or its arguments.
pub fn expand_all(words: &Option<Vec<String>>, lookup: impl Fn(&str) -> Option<String>) -> Result<Vec<String>, String> {
    let mut bytes = 0;
    let one = |word: &String| {
        let word = expand(word, &lookup);
        bytes += word.len();
        check_size(bytes).map(|()| word)
    };
    words.iter().flatten().map(one).collect()
}

/// Expands one string. `lookup` returns the value of a variable. Expansion stops at [`MAX_BYTES`].
pub fn expand(text: &str, lookup: impl Fn(&str) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    // Without this, each of many unclosed `$(` would scan to the end of the text for its `)`.
    let unclosed = text.rsplit(')').next().map_or(0, str::len);
    while let Some(at) = rest.find('$').filter(|_| out.len() <= MAX_BYTES) {
        out.push_str(&rest[..at]);
        let after = &rest[at + 1..];
        if let Some(tail) = after.strip_prefix('$') {
            out.push('$');
            rest = tail;
        } else if let Some((name, tail)) =
            after.strip_prefix('(').filter(|inner| inner.len() > unclosed).and_then(|inner| inner.split_once(')'))
        {
            match lookup(name) {
                Some(value) => out.push_str(&value),
                None => out.extend(["$(", name, ")"]),
            }
            rest = tail;
        } else {
            out.push('$');
            rest = after;
        }
    }
    out.push_str(rest);
    out
}

/// Redacts runc's error for a program that it cannot start. If the program's name contains variables, which may come
/// from a Secret, the message gets the unexpanded name from the pod's spec.
pub fn redact_exec_error(container: &Container, message: &str) -> String {
    const CAUSES: [&str; 4] =
        ["no such file or directory", "executable file not found in $PATH", "permission denied", "is a directory"];
    let program = container.command.iter().chain(&container.args).flatten().next().filter(|word| word.contains("$("));
    let Some((program, (before, rest))) = program.zip(message.split_once("exec: \"")) else {
        return message.to_owned();
    };
    let cause = CAUSES.into_iter().find(|cause| rest.contains(cause)).unwrap_or("failed to execute");
    format!("{before}exec: {program:?}: {cause}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_is_made_of_variables_is_not_quoted() {
        let reported = r#"runc: exec: "/sesame\n": stat /sesame: no such file or directory: unknown"#;
        let with = |program: &str| Container { args: Some(vec![program.to_owned()]), ..Container::default() };
        assert_eq!(redact_exec_error(&with("/$(A)"), reported), r#"runc: exec: "/$(A)": no such file or directory"#);
        assert_eq!(redact_exec_error(&with("/sesame"), reported), reported);
    }

    #[test]
    fn as_upstream_expands() {
        let check = |text: &str, expected: &str| {
            assert_eq!(expand(text, |name| (name == "A").then(|| "1".to_owned())), expected, "{text}");
        };
        check("$(A)-$(A)", "1-1");
        check("$(B)", "$(B)");
        check("$$(A)", "$(A)");
        check("$$$(A)", "$1");
        check("$(A", "$(A");
        check("cost: 5$", "cost: 5$");
        check("$A", "$A");
    }

    #[test]
    fn oversized_expansions_are_refused() {
        let large = |_: &str| Some("x".repeat(1 << 20));
        for words in [vec!["$(A)".repeat(100_000)], vec!["$(A)".to_owned(); 100_000]] {
            assert!(expand_all(&Some(words), large).is_err());
        }
    }
}

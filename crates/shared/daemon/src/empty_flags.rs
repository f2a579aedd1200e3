//! Treats `--flag=` and `--flag ""` as unset, as Go programs do for strings, paths, addresses and lists.
//!
//! An empty boolean, number or duration remains an error. As upstream, `_` in the name of a flag means `-`,
//! and repeated `--feature-gates` add up.

use std::any::TypeId;
use std::ffi::OsString;
use std::time::Duration;

use clap::{Arg, ArgAction, Command, Parser};

/// Parses the arguments of this process after [`remove`], and exits if they are invalid.
pub fn parse<P: Parser>() -> P {
    P::parse_from(remove(&P::command(), std::env::args_os().collect()))
}

/// Like [`parse`] with [`remove_invalid`], for daemons where an empty flag clears a field of the configuration file.
pub fn parse_overrides<P: Parser>() -> P {
    P::parse_from(remove_invalid(&P::command(), std::env::args_os().collect()))
}

/// Removes empty flags, except where the empty value is valid and replaces a default.
pub fn remove(command: &Command, arguments: Vec<OsString>) -> Vec<OsString> {
    remove_if(command, arguments, |flag| flag.get_default_values().is_empty() || rejects_empty(flag))
}

/// Removes only the empty flags that would fail to parse.
pub fn remove_invalid(command: &Command, arguments: Vec<OsString>) -> Vec<OsString> {
    remove_if(command, arguments, rejects_empty)
}

fn rejects_empty(flag: &Arg) -> bool {
    let probe = Command::new("probe").arg(Arg::new("value").value_parser(flag.get_value_parser().clone()));
    probe.try_get_matches_from(["probe", ""]).is_err()
}

fn takes_text(flag: &Arg) -> bool {
    macro_rules! ids {
        ($($kind:ty),*) => { [$(TypeId::of::<$kind>()),*] };
    }
    let others = ids![bool, u8, u16, u32, u64, usize, i32, i64, f32, f64, std::num::NonZeroU32, Duration];
    let parsed = flag.get_value_parser().type_id();
    flag.get_action().takes_values() && !flag.is_require_equals_set() && others.iter().all(|other| parsed != *other)
}

/// Replaces the underscores in a flag's name, if the command has the resulting flag.
fn with_dashes(command: &Command, word: &OsString) -> Option<OsString> {
    let text = word.to_str()?.strip_prefix("--")?;
    let (name, value) = text.split_at(text.find('=').unwrap_or(text.len()));
    let name = name.replace('_', "-");
    command.get_arguments().any(|flag| flag.get_long() == Some(&name)).then(|| format!("--{name}{value}").into())
}

fn remove_if(command: &Command, arguments: Vec<OsString>, is_unset: fn(&Arg) -> bool) -> Vec<OsString> {
    let is_last = |word: &OsString| word == "--" || command.find_subcommand(word).is_some();
    let mut words = arguments.into_iter().peekable();
    // Each word with the name of the flag that it belongs to.
    let mut retained: Vec<(Option<&str>, OsString)> = Vec::new();
    while let Some(word) = words.next_if(|word| !is_last(word)) {
        let word = with_dashes(command, &word).unwrap_or(word);
        let text = word.to_string_lossy();
        let (name, inline) = text.split_once('=').map_or((&*text, None), |(name, value)| (name, Some(value)));
        let find = |name| command.get_arguments().find(|flag| flag.get_long() == Some(name) && takes_text(flag));
        let Some(flag) = name.strip_prefix("--").and_then(find) else {
            retained.push((None, word));
            continue;
        };
        let separate = words.next_if(|_| inline.is_none());
        let is_empty = inline == Some("") || separate.as_ref().is_some_and(|value| value.is_empty());
        let earlier = retained.iter_mut().rfind(|(name, _)| *name == flag.get_long() && *name == Some("feature-gates"));
        if let (Some((_, gates)), Some(more)) = (earlier, inline.map(OsString::from).or_else(|| separate.clone())) {
            gates.push(",");
            gates.push(more);
        } else if !is_empty || !is_unset(flag) {
            retained.extend([word].into_iter().chain(separate).map(|word| (flag.get_long(), word)));
        } else if !matches!(flag.get_action(), ArgAction::Append) {
            // The last value wins, so the earlier ones are unset too.
            retained.retain(|(name, _)| *name != flag.get_long());
        }
    }
    retained.into_iter().map(|(_, word)| word).chain(words).collect()
}

#[cfg(test)]
mod tests {
    use clap::value_parser;

    use super::*;
    use crate::flags::BooleanArg as _;

    #[test]
    fn underscores_become_dashes_only_in_the_names_of_known_flags() {
        let command = Command::new("daemon").arg(Arg::new("a").long("root-dir"));
        let given = ["--root_dir=a_b", "--root_dir", "--root_dir", "--no_such"].map(OsString::from);
        assert_eq!(remove(&command, given.into()), ["--root-dir=a_b", "--root-dir", "--root_dir", "--no_such"]);
    }

    #[test]
    fn empty_text_is_unset_and_other_empty_values_reach_the_parser() {
        let flag = |name| Arg::new(name).long(name);
        let command = Command::new("daemon").subcommand(Command::new("restore")).args([
            flag("file").value_parser(value_parser!(std::path::PathBuf)),
            flag("list").action(ArgAction::Append),
            flag("prefix").default_value("/"),
            flag("port").value_parser(value_parser!(u16)),
            flag("on").boolean(),
        ]);
        let words = |line: &str| Vec::from_iter(line.split(' ').map(|word| OsString::from(word.trim_matches('"'))));
        for (given, expected) in [
            ("--file= --on", "--on"),
            (r#"--file a --on --file """#, "--on"),
            ("--file= --file=a=", "--file=a="),
            ("--list=a --list= --list b", "--list=a --list b"),
        ] {
            assert_eq!(remove(&command, words(given)), words(expected), "{given}");
        }
        for retained in
            ["--prefix= --port= --on= --unknown=", "--file", "--list --file=", "-- --file=", "restore --file="]
        {
            assert_eq!(remove(&command, words(retained)), words(retained));
        }
        assert_eq!(remove_invalid(&command, words("--file= --list=")), words("--list="));
    }

    #[test]
    fn repeated_feature_gates_add_up() {
        let command = Command::new("d").arg(Arg::new("gates").long("feature-gates"));
        let words = ["d", "--feature-gates", "A=true", "--feature-gates=B=true", "--feature-gates", "A=false"];
        assert_eq!(
            remove(&command, words.map(OsString::from).into()),
            ["d", "--feature-gates", "A=true,B=true,A=false"]
        );
    }
}

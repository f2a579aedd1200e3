//! Formatting, and escaping of text that comes from the cluster.

use crate::cluster::object::Object as _;
use serde_json::Value;

const MAX_LINE_CHARS: usize = 1000;
const MAX_LISTED: usize = 8;

/// Control characters, line separators and bidirectional overrides can change what a terminal shows.
fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Makes text safe to print as one line of a terminal. For example, ESC becomes `\x1b`.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' | '\r' | '\t' => escaped.extend(c.escape_default()),
            _ if c.is_ascii_control() => escaped += &format!("\\x{:02x}", u32::from(c)),
            _ if is_unsafe(c) => escaped.extend(c.escape_unicode()),
            _ => escaped.push(c),
        }
    }
    escaped
}

/// Formats indented JSON that is safe to print to a terminal and decodes to the same value.
pub fn json_text(value: &Value) -> String {
    escape_json(&format!("{value:#}\n"))
}

/// Like [`json_text`], on one line.
pub(crate) fn json_line(value: &Value) -> String {
    escape_json(&value.to_string())
}

fn escape_json(json: &str) -> String {
    let mut escaped = String::new();
    for c in json.chars() {
        if c != '\n' && is_unsafe(c) {
            escaped += &format!("\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Quotes text so that a shell reads it as one word.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:@,=".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', "'\\''")) }
}

/// A kubectl command line. `verb` is trusted, and the other arguments are quoted.
pub fn kubectl(verb: &str, argument: &str, namespace: &str) -> String {
    command(&format!("kubectl {verb}"), argument, namespace)
}

/// Like [`kubectl`], for any program.
pub fn command(start: &str, argument: &str, namespace: &str) -> String {
    let scope = if namespace.is_empty() { String::new() } else { format!(" -n {}", shell_word(namespace)) };
    format!("{start} {}{scope}", shell_word(argument))
}

pub fn shorten(line: &mut String) {
    line.truncate(line.trim_end().len());
    if let Some((end, _)) = line.char_indices().nth(MAX_LINE_CHARS) {
        *line = format!("{}...", &line[..end]);
    }
}

/// Lists the first items, and counts the rest.
pub fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    let mut items = items.into_iter().fuse();
    let shown = Vec::from_iter(items.by_ref().take(MAX_LISTED).map(|item| item.to_string())).join(", ");
    match items.count() {
        0 if shown.is_empty() => "none".to_owned(),
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub fn labels(object: &Value) -> String {
    list(object.pairs("/metadata/labels").iter().map(|(key, value)| format!("{key}={value}")))
}

/// A pod's labels, without those that a controller changes for each revision or pod.
pub(crate) fn stable_labels(pod: &Value) -> Vec<(&str, &str)> {
    let endings = ["-hash", "-generation", "controller-uid", "job-name", "/pod-name", "-index"];
    let mut labels = pod.pairs("/metadata/labels");
    labels.retain(|(key, _)| !endings.iter().any(|end| key.ends_with(end)));
    labels
}

pub fn duration(seconds: i64) -> String {
    match seconds {
        ..120 => format!("{}s", seconds.max(0)),
        120..7200 => format!("{}m", seconds / 60),
        7200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// The `reason` and `message` of a status, state or condition.
pub fn reason(of: &Value) -> String {
    Vec::from_iter([of.text("/reason"), of.text("/message").trim()].into_iter().filter(|part| !part.is_empty()))
        .join(": ")
}

pub fn condition(condition: &Value) -> String {
    let (name, status) = (condition.text("/type"), condition.text("/status"));
    match reason(condition).as_str() {
        "" => format!("Condition {name}={status}"),
        reason => format!("Condition {name}={status}: {reason}"),
    }
}

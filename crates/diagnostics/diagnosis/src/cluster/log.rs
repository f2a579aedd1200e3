//! Finds the lines of a container's log that say what is wrong.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::cluster::object::elapsed;

const MAX_SCANNED_BYTES: usize = 600;
/// Errors that are further apart do not count as repeating.
const MAX_INTERVAL_SECONDS: i64 = 300;
const MIN_REPEATS: usize = 3;

/// The kind of failure that a line describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    Forbidden,
    PortInUse,
    DnsLookup,
    Network,
    ReadOnly,
    DiskFull,
    Login,
    Permission,
    Memory,
    Certificate,
    Architecture,
    NoFile,
    Setting,
}

/// Each kind of failure, with the lowercase text fragments that indicate it. The first match applies.
const FAILURES: [(Failure, &[&str]); 13] = [
    (Failure::Forbidden, &["forbidden"]),
    (Failure::PortInUse, &["already in use", "address in use", "eaddrinuse"]),
    (
        Failure::DnsLookup,
        &[
            "no such host",
            "bad address",
            "resolv",
            "resolution",
            "lookup",
            "nxdomain",
            "unknownhost",
            "unknown host",
            "enotfound",
            "getaddrinfo",
            "not known",
            "host not found",
            "translate host",
            "no servers could",
            "dns ",
        ],
    ),
    (Failure::Login, &["authenticat", "unauthorized", "access denied", "password", "credential", "wrongpass", "login"]),
    (Failure::Certificate, &["x509", "certificate"]),
    (
        Failure::Network,
        &[
            "refused",
            "timed out",
            "timeout",
            "etimedout",
            "unreachable",
            "no route",
            "connect",
            "reach ",
            "reachable",
            "deadline exceeded",
            "bad gateway",
            "internal server error",
            "unavailable",
        ],
    ),
    (Failure::ReadOnly, &["read-only file", "erofs"]),
    (Failure::DiskFull, &["no space left", "enospc", "disk full", "disk quota"]),
    (Failure::Permission, &["permission denied", "not permitted", "eacces"]),
    (Failure::Memory, &["out of memory", "outofmemory", "memoryerror", "allocate memory"]),
    (Failure::Architecture, &["exec format error"]),
    (
        Failure::NoFile,
        &["no such file", "not found", "enoent", "filenotfound", "not exist", "nonexistent", " a directory"],
    ),
    (
        Failure::Setting,
        &[
            "not set",
            "required",
            "missing",
            "undefined",
            "keyerror",
            "invalid",
            "unknown",
            "unrecognized",
            "must be",
            "syntax",
            "pars",
        ],
    ),
];

/// Servers log these about the connection of a port check, or while they are idle.
const NOISE: [&str; 5] = ["handshake error from", "\\x16\\x03", "startup packet", "code 400", "waiting for connection"];
/// A request for a missing file is usually the client's fault.
const CLIENT_ERRORS: [&str; 3] = ["code 404", "directory index", "directory), client:"];

/// The log level of a line, or the one that its words suggest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Warning,
    Error,
    Fatal,
}

/// The occurrences of one message, ignoring numbers.
#[derive(Debug)]
pub struct Message {
    /// The last occurrence.
    pub text: String,
    /// The severity of the last occurrence.
    pub severity: Severity,
    /// The kind of failure, if the log line names one.
    pub failure: Option<Failure>,
    pub count: usize,
    /// The number of later lines that are neither errors nor stack frames.
    pub lines_after: usize,
    /// Whether lines without errors appear between its occurrences.
    pub is_interleaved: bool,
    position: usize,
    first: Option<Timestamp>,
    last: Option<Timestamp>,
}

impl Message {
    /// Whether it repeats, and the next occurrence is not overdue.
    pub(crate) fn is_ongoing(&self, now: Timestamp) -> bool {
        let span = elapsed(self.first, self.last.unwrap_or(now));
        let interval = span / (self.count as i64 - 1).max(1);
        let is_due = interval <= MAX_INTERVAL_SECONDS && self.age(now) <= 2 * interval + 10;
        self.count >= MIN_REPEATS && is_due && self.lines_after <= 3 * (self.position / self.count + 1)
    }

    /// Whether a program is likely to be stuck after this error.
    pub(crate) fn may_block_program(&self) -> bool {
        let line = normalize_line(&self.text);
        let words = ["exception", "died", "dead", "crash", "abort", "exit", "stop", "giving up", "start", "initializ"];
        self.failure.is_some() || self.count > 1 || words.iter().any(|word| line.contains(word))
    }

    /// Seconds since the last occurrence.
    pub fn age(&self, now: Timestamp) -> i64 {
        elapsed(self.last, now)
    }
}

/// Splits a log line into the timestamp that the kubelet adds, and the rest.
pub fn split(line: &str) -> (Option<Timestamp>, &str) {
    let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
    first.parse().map_or((None, line), |time| (Some(time), rest))
}

/// Whether a line is part of a stack trace.
pub(crate) fn is_stack_frame(line: &str) -> bool {
    let text = line.trim_start();
    let starts = |prefixes: &[&str]| prefixes.iter().any(|prefix| text.starts_with(prefix));
    starts(&["goroutine ", "Traceback (", "File \""])
        || (text.len() < line.len() && starts(&["at ", "from ", "... ", "/", "raise ", "throw ", "^"]))
}

pub fn classify_failure(line: &str) -> Option<Failure> {
    let line = line[..line.floor_char_boundary(MAX_SCANNED_BYTES)].to_ascii_lowercase();
    FAILURES.iter().find(|(_, fragments)| fragments.iter().any(|it| line.contains(it))).map(|(failure, _)| *failure)
}

/// Translates the levels of pino and Bunyan, Python, MongoDB, Ruby, Telegraf, .NET, Serilog and zerolog, and error codes.
fn normalize_level<'a>(before: &str, word: &'a str) -> &'a str {
    match (before, word) {
        ("level", "10" | "20" | "30") | ("levelno", "10" | "20") | ("s" | "", "i") | (_, "information") => "info",
        ("level", "40") | ("levelno", "30") | ("s" | "", "w") => "warn",
        ("level", "50") | ("levelno", "40") | ("s" | "", "e") | ("", "fail") | (_, "erro" | "eror") => "error",
        ("level", "60") | ("levelno", "50") | ("s", "f") | (_, "ftl" | "fata") => "fatal",
        ("level" | "severity", "alert" | "emergency" | "dpanic") => "fatal",
        (_, "econnrefused" | "etimedout" | "enotfound" | "eai_again" | "ehostunreach" | "enetunreach")
        | (_, "eaddrinuse" | "eacces" | "enospc" | "erofs" | "emfile" | "enomem") => "error",
        (_, "statuscode" | "status_code") => "status",
        _ => word,
    }
}

/// Judges a lowercase line by its log level or, without one, by its words.
fn severity(line: &str) -> Option<Severity> {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '/' | '\'' | '-');
    let words = Vec::from_iter(line.split(is_separator).filter(|word| !word.is_empty()));
    let is_number = |word: &[u8]| word.iter().all(u8::is_ascii_digit);
    // klog starts with the level and the date, as in E0102.
    match words.first()?.as_bytes() {
        [level @ (b'i' | b'w' | b'e' | b'f'), date @ ..] if date.len() == 4 && is_number(date) => {
            return match level {
                b'i' => None,
                b'w' => Some(Severity::Warning),
                b'e' => Some(Severity::Error),
                _ => Some(Severity::Fatal),
            };
        }
        _ => {}
    }
    let (mut found, mut upper_bound) = (None, Severity::Fatal);
    for (index, word) in words.iter().copied().enumerate() {
        let (before, after) =
            (index.checked_sub(1).map_or("", |index| words[index]), words.get(index + 1).copied().unwrap_or(""));
        // In plain text, "level 50" is no log level.
        let word =
            if line.starts_with('{') || !is_number(word.as_bytes()) { normalize_level(before, word) } else { word };
        let is_level = found.is_none() || matches!(before, "level" | "severity" | "lvl" | "levelname" | "loglevel");
        let severity = match (word, after) {
            ("info" | "inf" | "debug" | "dbg" | "notice" | "warn" | "warning" | "wrn", _) if is_level => {
                upper_bound = Severity::Warning;
                found = found.or(word.starts_with('w').then_some(Severity::Warning));
                continue;
            }
            (_, "0" | "null" | "nil" | "none" | "false") => continue,
            _ if matches!(before, "0" | "no" | "without") => continue,
            ("timeout", _) if after.starts_with(|c: char| c.is_ascii_digit()) || after == "set" => continue,
            ("fatal" | "panic" | "panicked" | "emerg" | "crit" | "critical" | "segmentation", _) | ("caused", "by") => {
                Severity::Fatal
            }
            ("err" | "severe" | "failed" | "failure" | "cannot" | "can't" | "couldn't" | "unable" | "denied", _)
            | ("refused" | "timeout" | "unreachable" | "unavailable" | "forbidden" | "unauthorized" | "nxdomain", _)
            | ("invalid" | "missing" | "unrecognized" | "exceeded" | "exhausted" | "deadlock" | "killed", _)
            | ("not", "found" | "set" | "permitted" | "exist" | "reachable" | "known")
            | ("no", "such" | "space" | "route")
            | ("timed", "out")
            | ("could", "not")
            | ("bad", "address")
            | ("read-only", "file")
            | ("of", "memory")
            | ("too", "many")
            | ("is", "required" | "undefined")
            | ("must", "be")
            | ("address", "already" | "in") => Severity::Error,
            // An access log, such as `"GET / HTTP/1.1" 502`.
            (_, "500" | "502" | "503" | "504") if before.starts_with("http/") || matches!(word, "status" | "http") => {
                Severity::Error
            }
            ("waiting" | "retrying" | "expired" | "unknown", _) => Severity::Warning,
            _ if (word.ends_with("error") || word.ends_with("exception")) && !word.contains(['/', '_', '-']) => {
                Severity::Error
            }
            _ => continue,
        };
        found = found.max(Some(severity));
    }
    found.filter(|_| !NOISE.iter().any(|it| line.contains(it))).map(|found| {
        if CLIENT_ERRORS.iter().any(|it| line.contains(it)) { Severity::Warning } else { found.min(upper_bound) }
    })
}

/// Lowercases a line, and removes terminal colors.
fn normalize_line(line: &str) -> String {
    let mut parts = line[..line.floor_char_boundary(MAX_SCANNED_BYTES)].split('\x1b');
    let first = parts.next().into_iter();
    String::from_iter(first.chain(parts.map(|part| part.split_once('m').map_or(part, |(_, rest)| rest))))
        .to_ascii_lowercase()
}

/// The errors and warnings of a log, most relevant first.
pub fn ranked_error_messages(log: &str) -> Vec<Message> {
    let (mut found, mut lines_after) = (BTreeMap::<String, Message>::new(), 0);
    let lines = Vec::from_iter(log.lines().map(split).filter(|(_, it)| !it.trim().is_empty() && !is_stack_frame(it)));
    for (position, (time, text)) in lines.into_iter().enumerate().rev() {
        let line = normalize_line(text);
        let Some(severity) = severity(&line) else {
            lines_after += 1;
            continue;
        };
        let words = line.split(|c: char| !c.is_alphanumeric());
        let shape = words.filter(|word| !word.contains(|c: char| c.is_ascii_digit())).collect();
        let message = found.entry(shape).or_insert_with(|| Message {
            text: text.trim().to_owned(),
            severity,
            failure: classify_failure(&line),
            count: 0,
            lines_after,
            is_interleaved: false,
            position,
            first: time,
            last: time,
        });
        message.is_interleaved = lines_after > message.lines_after;
        (message.count, message.first) = (message.count + 1, time);
    }
    let mut messages = Vec::from_iter(found.into_values());
    // A specific error says more than the fatal "giving up" that follows it.
    messages
        .sort_by_key(|it| Reverse((it.severity > Severity::Warning, it.failure.is_some(), it.severity, it.position)));
    messages
}

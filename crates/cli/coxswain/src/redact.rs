//! Removes credentials from logs: known values, and text that has the form of a key, token or password.

use std::collections::BTreeSet;
use std::io::{BufRead, Write};

use aho_corasick::{AhoCorasick, MatchKind};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use regex::Regex;
use serde_json::Value;

const MASK: &str = "[REDACTED]";
/// Shorter values, such as `true` or `admin`, occur in ordinary text.
const MIN_VALUE_BYTES: usize = 6;
/// Longer lines, such as Helm's release records, would make the search too large.
const MAX_VALUE_BYTES: usize = 4096;
/// The most lines that are masked after a private key's BEGIN line, if END is missing. An 8192-bit RSA key has 100.
const MAX_KEY_LINES: usize = 128;
/// The first and second group of each pattern are kept, before and after the mask.
const PATTERNS: [&str; 7] = [
    // JSON web tokens.
    r"eyJ[[:word:]-]+\.[[:word:]-]+\.[[:word:]-]*",
    // Bootstrap tokens.
    r"(?-u:\b)[a-z0-9]{6}\.[a-z0-9]{16}(?-u:\b)",
    // PEM in base64, as in a kubeconfig.
    r"LS0tLS1CRUdJTi[[:alnum:]+/=]+",
    r"((?i-u:bearer|basic) )[[:word:].~+/=-]{8,}",
    r#"(://)[^[:space:]/"]+(@)"#,
    r#"((?:SECRET|(?i-u:password|passwd|token|secret[-_]?key|access[-_]?key|api[-_]?key|[[:word:]-]secret))\\?["']? ?[:=] *)(?:"(?:[^"\\]|\\.)*"|'[^']*'|[^[:space:]]+)"#,
    // A flag and its value, as two words or two items of a JSON array.
    r#"(--[[:word:]-]*(?i-u:password|passwd|token|secret|(?:secret|access|api)[-_]?key)(?:[ \t]+|\\?", ?))(?:"(?:[^"\\]|\\.)*"|'[^']*'|[^[:space:]]+)"#,
];

pub struct Redactor {
    values: AhoCorasick,
    patterns: Vec<Regex>,
}

impl Redactor {
    /// Besides the patterns, the redactor masks each line of the `secrets`, and their base64 and JSON encodings.
    /// Each string in a secret that is JSON, such as a pull secret, counts as a secret too.
    pub fn new(secrets: &[Vec<u8>]) -> anyhow::Result<Self> {
        let mut values = BTreeSet::new();
        let documents = secrets.iter().filter_map(|secret| serde_json::from_slice::<Value>(secret).ok());
        let nested = Vec::from_iter(documents.flat_map(|document| secret_strings(&document)));
        for secret in secrets.iter().chain(&nested).filter(|secret| secret.len() >= MIN_VALUE_BYTES) {
            values.insert(BASE64_STANDARD.encode(secret));
            for line in str::from_utf8(secret).unwrap_or_default().lines().map(str::trim) {
                let quoted = Value::from(line).to_string();
                values.extend([line, &quoted[1..quoted.len() - 1]].map(str::to_owned));
            }
        }
        values.retain(|value| (MIN_VALUE_BYTES..=MAX_VALUE_BYTES).contains(&value.len()));
        let values = AhoCorasick::builder().match_kind(MatchKind::LeftmostLongest).build(values)?;
        Ok(Self { values, patterns: PATTERNS.into_iter().map(Regex::new).collect::<Result<_, _>>()? })
    }

    fn redact_line(&self, line: &str) -> String {
        // All searches read the original, because a mask in the middle of a match would hide it from the next.
        let mut ranges = Vec::from_iter(self.values.find_iter(line).map(|found| (found.start(), found.end())));
        for found in self.patterns.iter().flat_map(|pattern| pattern.captures_iter(line)) {
            let [before, after] = [1, 2].map(|group| found.get(group).map_or(0, |kept| kept.len()));
            ranges.extend(found.get(0).map(|all| (all.start() + before, all.end() - after)));
        }
        ranges.sort_unstable();
        let (mut masked, mut copied) = (String::new(), 0);
        for (start, end) in ranges {
            if start >= copied {
                masked.extend([&line[copied..start], MASK]);
            }
            copied = copied.max(end);
        }
        masked + &line[copied..]
    }

    /// Copies a log line by line.
    pub fn copy(&self, input: impl BufRead, output: &mut impl Write) -> std::io::Result<()> {
        let mut key_lines = 0;
        for line in input.split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            let boundary = is_pem_key_boundary(&line);
            let masked = if boundary || key_lines > 0 { MASK.to_owned() } else { self.redact_line(&line) };
            key_lines = match boundary {
                true if line.rfind("-----BEGIN") > line.rfind("-----END") => MAX_KEY_LINES,
                true => 0,
                false => usize::saturating_sub(key_lines, 1),
            };
            writeln!(output, "{masked}")?;
        }
        Ok(())
    }

    /// Redacts every string in a JSON value.
    pub fn redact_json(&self, value: &mut Value) {
        match value {
            Value::String(text) if is_pem_key_boundary(text) => *text = MASK.to_owned(),
            Value::String(text) => *text = self.redact_line(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.redact_json(item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| self.redact_json(field)),
            _ => {}
        }
    }
}

/// The strings in a JSON value, and the password in each `auth` field, which is `USER:PASSWORD` in base64.
fn secret_strings(value: &Value) -> Vec<Vec<u8>> {
    match value {
        Value::String(text) => vec![text.clone().into_bytes()],
        Value::Array(items) => items.iter().flat_map(secret_strings).collect(),
        Value::Object(fields) => {
            let auth = value["auth"].as_str().and_then(|auth| gosyntax::base64(auth).ok()).unwrap_or_default();
            let password = auth.splitn(2, |byte| *byte == b':').nth(1).map(<[u8]>::to_vec);
            fields.values().flat_map(secret_strings).chain(password).collect()
        }
        _ => Vec::new(),
    }
}

fn is_pem_key_boundary(text: &str) -> bool {
    text.contains("PRIVATE KEY") && text.contains("-----")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_masked_and_other_text_stays() -> anyhow::Result<()> {
        let pull = r#"{"auths": {"a.example": {"password": "pulled-1"}, "b": {"auth": "bWU6c2VzYW1l"}}}"#;
        let redactor = Redactor::new(&["hunter22".into(), "one\"line\ntwo-line\n".into(), "true".into(), pull.into()])?;
        for (log, expected) in [
            ("é hunter22 aHVudGVyMjI= true", "é # # true"),
            (r#"one\"line, two-line"#, "#, #"),
            ("got eyJhbGc.eyJhunter22dWI.c2ln.", "got #."),
            ("a.example pulled-1 bWU6c2VzYW1l sesame", "a.example # # #"),
            ("APP_SECRET=x SECRET=y clientSecret: z", "APP_SECRET=# SECRET=# clientSecret: #"),
            (
                r#"--password x --token-file f ["--db-password","y"]"#,
                r#"--password # --token-file f ["--db-password",#]"#,
            ),
            ("join abcdef.0123456789abcdef now", "join # now"),
            ("Authorization: Bearer 0123456789", "Authorization: Bearer #"),
            ("via http://me:p@ss@proxy.example/a@b", "via http://#@proxy.example/a@b"),
            (r#"{"Password": "a \" b", "n": 1} DB_TOKEN=x y"#, r#"{"Password": #, "n": 1} DB_TOKEN=# y"#),
            ("client-key-data: LS0tLS1CRUdJTiBQUkl=", "client-key-data: #"),
            ("a\nF -----BEGIN EC PRIVATE KEY-----\nF MHc\nF -----END EC PRIVATE KEY-----\nb", "a\n#\n#\n#\nb"),
            ("-----BEGIN PRIVATE KEY-----\\nMHc\\n-----END PRIVATE KEY-----\nb", "#\nb"),
            ("token controller started for secret default/db", "token controller started for secret default/db"),
        ] {
            let mut output = Vec::new();
            redactor.copy(log.as_bytes(), &mut output)?;
            assert_eq!(String::from_utf8(output)?.trim_end().replace(MASK, "#"), expected);
        }
        Ok(())
    }
}

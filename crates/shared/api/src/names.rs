//! Validates names. Each rule returns upstream's error messages, which quote its regular expression. An empty list
//! means that the name is valid.

use std::fmt::Write as _;

const LABEL_MAX: usize = 63;
pub const SUBDOMAIN_MAX: usize = 253;
const QUALIFIED_NAME_MAX: usize = 63;
const PORT_NAME_MAX: usize = 15;
/// `generateName` is truncated to this length, so that the generated name is still a valid DNS label.
const GENERATED_BASE_MAX: usize = LABEL_MAX - GENERATED_SUFFIX;
const GENERATED_SUFFIX: usize = 5;
/// Has no vowels or look-alike characters, so that generated names contain no words and are not misread.
const GENERATED_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

const LABEL: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
const SUBDOMAIN: &str = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
const DNS_1035: &str = "[a-z]([-a-z0-9]*[a-z0-9])?";
const WILDCARD: &str = r"\*\.[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
const QUALIFIED: &str = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";
const LABEL_VALUE: &str = "(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?";

/// How the objects of a kind are named.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum NameRule {
    /// An RFC 1123 subdomain, which most kinds use.
    #[default]
    Subdomain,
    /// An RFC 1123 label, which Namespaces and Services use.
    Label,

    /// Any valid segment of a URL path. The RBAC kinds use this.
    PathSegment,
}

impl NameRule {
    /// Validates a name. With `prefix`, the name is a `generateName`, which may end in a dash.
    pub fn check(self, name: &str, prefix: bool) -> Vec<String> {
        // A suffix will be appended, so a trailing dash is valid.
        let masked = || match name.as_bytes() {
            [start @ .., _, b'-'] if prefix => format!("{}a", String::from_utf8_lossy(start)),
            _ => name.to_owned(),
        };
        match self {
            Self::Subdomain => dns_1123_subdomain(&masked()),
            Self::Label => dns_1123_label(&masked()),
            Self::PathSegment => path_segment(name, prefix),
        }
    }
}

pub fn dns_1123_label(value: &str) -> Vec<String> {
    const MESSAGE: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must \
                         start and end with an alphanumeric character";
    let mut errors = too_long(value, LABEL_MAX);
    if value.contains('.') && is_subdomain(value) {
        errors.push("must not contain dots".to_owned());
    } else if !is_label(value) {
        errors.push(regex_error(MESSAGE, LABEL, &["my-name", "123-abc"]));
    }
    errors
}

pub fn dns_1123_subdomain(value: &str) -> Vec<String> {
    const MESSAGE: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', \
                         and must start and end with an alphanumeric character";
    let mut errors = too_long(value, SUBDOMAIN_MAX);
    if !is_subdomain(value) {
        errors.push(regex_error(MESSAGE, SUBDOMAIN, &["example.com"]));
    }
    errors
}

pub fn dns_1035_label(value: &str) -> Vec<String> {
    const MESSAGE: &str = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an \
                         alphabetic character, and end with an alphanumeric character";
    let mut errors = too_long(value, LABEL_MAX);
    if !(is_label(value) && value.starts_with(|c: char| c.is_ascii_lowercase())) {
        errors.push(regex_error(MESSAGE, DNS_1035, &["my-name", "abc-123"]));
    }
    errors
}

pub fn wildcard_dns_1123_subdomain(value: &str) -> Vec<String> {
    const MESSAGE: &str = "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which \
                         must consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric \
                         character";
    let mut errors = too_long(value, SUBDOMAIN_MAX);
    if !value.strip_prefix("*.").is_some_and(is_subdomain) {
        errors.push(regex_error(MESSAGE, WILDCARD, &["*.example.com"]));
    }
    errors
}

/// Validates a name such as `example.com/name`, as in label keys, annotation keys, finalizers and resource names.
pub fn qualified_name(value: &str) -> Vec<String> {
    const MESSAGE: &str = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an \
                         alphanumeric character";
    const EXAMPLES: &[&str] = &["MyName", "my.name", "123-abc"];
    let mut errors = Vec::new();
    let name = match value.split('/').collect::<Vec<_>>()[..] {
        [name] => name,
        [prefix, name] => {
            if prefix.is_empty() {
                errors.push("prefix part must be non-empty".to_owned());
            } else {
                errors.extend(dns_1123_subdomain(prefix).into_iter().map(|c| format!("prefix part {}", in_bytes(c))));
            }
            name
        }
        _ => {
            let message = regex_error(&format!("a qualified name {MESSAGE}"), QUALIFIED, EXAMPLES);
            let suffix = " with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')";
            return vec![format!("{message}{suffix}")];
        }
    };
    if name.is_empty() {
        errors.push("name part must be non-empty".to_owned());
    } else if name.len() > QUALIFIED_NAME_MAX {
        errors.push(format!("name part must be no more than {QUALIFIED_NAME_MAX} bytes"));
    }
    if !is_name_part(name) {
        errors.push(regex_error(&format!("name part {MESSAGE}"), QUALIFIED, EXAMPLES));
    }
    errors
}

pub fn label_value(value: &str) -> Vec<String> {
    const MESSAGE: &str = "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', \
                         and must start and end with an alphanumeric character";
    let mut errors: Vec<_> = too_long(value, LABEL_MAX).into_iter().map(in_bytes).collect();
    if !value.is_empty() && !is_name_part(value) {
        errors.push(regex_error(MESSAGE, LABEL_VALUE, &["MyValue", "my_value", "12345"]));
    }
    errors
}

pub fn c_identifier(value: &str) -> Vec<String> {
    const MESSAGE: &str = "a valid C identifier must start with alphabetic character or '_', followed by a string of \
                         alphanumeric characters or '_'";
    let starts = value.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    if starts && value.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        return Vec::new();
    }
    vec![regex_error(MESSAGE, "[A-Za-z_][A-Za-z0-9_]*", &["my_name", "MY_NAME", "MyName"])]
}

/// Validates the name of an environment variable, which may have any printable character except `=`.
pub fn env_var_name(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.is_empty() {
        errors.push("environment variable name must be non-empty".to_owned());
    }
    if value.chars().any(|c| !(' '..='~').contains(&c) || c == '=') {
        errors.push(
            "a valid environment variable name must consist only of printable ASCII characters other than '='"
                .to_owned(),
        );
    }
    errors
}

/// Validates a key of a ConfigMap or Secret, which becomes a file name.
pub fn config_map_key(value: &str) -> Vec<String> {
    const MESSAGE: &str = "a valid config key must consist of alphanumeric characters, '-', '_' or '.'";
    let mut errors = too_long(value, SUBDOMAIN_MAX);
    if value.is_empty() || !value.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
        errors.push(regex_error(MESSAGE, "[-._a-zA-Z0-9]+", &["key.name", "KEY_NAME", "key-name"]));
    }
    match value {
        "." | ".." => errors.push(format!("must not be '{value}'")),
        _ if value.starts_with("..") => errors.push("must not start with '..'".to_owned()),
        _ => {}
    }
    errors
}

/// Validates the name of a container port (`IANA_SVC_NAME`).
pub fn port_name(value: &str) -> Vec<String> {
    let mut errors = too_long(value, PORT_NAME_MAX);
    if value.is_empty() || !value.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-') {
        errors.push("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)".to_owned());
    }
    if !value.chars().any(|c| c.is_ascii_lowercase()) {
        errors.push("must contain at least one letter (a-z)".to_owned());
    }
    if value.contains("--") {
        errors.push("must not contain consecutive hyphens".to_owned());
    }
    if value.starts_with('-') || value.ends_with('-') {
        errors.push("must not begin or end with a hyphen".to_owned());
    }
    errors
}

pub fn http_header_name(value: &str) -> Vec<String> {
    const MESSAGE: &str = "a valid HTTP header must consist of alphanumeric characters or '-'";
    if !value.is_empty() && value.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
        return Vec::new();
    }
    vec![regex_error(MESSAGE, "[-A-Za-z0-9]+", &["X-Header-Name"])]
}

pub fn path_segment(name: &str, prefix: bool) -> Vec<String> {
    if !prefix && (name == "." || name == "..") {
        return vec![format!("may not be '{name}'")];
    }
    let illegal = ["/", "%"].into_iter().filter(|c| name.contains(c));
    illegal.map(|c| format!("may not contain '{c}'")).collect()
}

/// Returns `base` followed by five characters that depend only on `seed`.
pub fn generate(base: &str, seed: u64) -> String {
    let mut name: String = base.chars().take(GENERATED_BASE_MAX).collect();
    name.push_str(&random_suffix(GENERATED_SUFFIX, seed));
    name
}

/// Returns `length` characters from the alphabet of generated names.
pub(crate) fn random_suffix(length: usize, seed: u64) -> String {
    let mut state = seed;
    let pick = |_| {
        // This is the splitmix64 generator, which spreads even small seeds over the whole alphabet.
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^= z >> 31;
        let at = usize::try_from(z % GENERATED_ALPHABET.len() as u64).expect("below 27");
        char::from(GENERATED_ALPHABET[at])
    };
    (0..length).map(pick).collect()
}

/// Encodes a hash in the alphabet of generated names, as pod-template-hash labels are.
pub fn safe_encode(text: &str) -> String {
    text.bytes().map(|b| char::from(GENERATED_ALPHABET[usize::from(b) % GENERATED_ALPHABET.len()])).collect()
}

/// Upstream's messages say "bytes" for label keys and values, and "characters" for all other names.
fn in_bytes(error: String) -> String {
    error.strip_suffix(" characters").map(|start| format!("{start} bytes")).unwrap_or(error)
}

pub fn regex_error(message: &str, regex: &str, examples: &[&str]) -> String {
    let mut text = format!("{message} (");
    for (i, example) in examples.iter().enumerate() {
        text.push_str(if i == 0 { "e.g. " } else { " or " });
        let _ = write!(text, "'{example}', ");
    }
    let _ = write!(text, "regex used for validation is '{regex}')");
    text
}

fn too_long(value: &str, max: usize) -> Vec<String> {
    if value.len() > max { vec![format!("must be no more than {max} characters")] } else { Vec::new() }
}

fn is_label(value: &str) -> bool {
    let alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    value.starts_with(alphanumeric)
        && value.ends_with(alphanumeric)
        && value.chars().all(|c| alphanumeric(c) || c == '-')
}

fn is_subdomain(value: &str) -> bool {
    value.split('.').all(is_label)
}

fn is_name_part(value: &str) -> bool {
    let alphanumeric = |c: char| c.is_ascii_alphanumeric();
    value.starts_with(alphanumeric)
        && value.ends_with(alphanumeric)
        && value.chars().all(|c| alphanumeric(c) || "-_.".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUBDOMAIN_ERROR: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, \
         '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for \
         validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";

    fn check(rule: fn(&str) -> Vec<String>, good: &[&str], bad: &[&str]) {
        for name in good {
            assert_eq!(rule(name), Vec::<String>::new(), "{name} is good");
        }
        for name in bad {
            assert_ne!(rule(name), Vec::<String>::new(), "{name} is bad");
        }
    }

    #[test]
    fn what_fits_and_what_does_not() {
        let long = "a".repeat(64);
        check(dns_1123_label, &["a", "a-1", "1a"], &["", "A", "a.b", "-a", "a-", &long, "ä"]);
        check(dns_1123_subdomain, &["a", "a.b", "1.2", &long], &["", ".", "a..b", "A", "a_b"]);
        check(dns_1035_label, &["a", "a-1"], &["", "1a", "a.b", "a-"]);
        check(wildcard_dns_1123_subdomain, &["*.a.b"], &["*", "a.b", "*.", "*a"]);
        check(qualified_name, &["a", "A_b.c", "x.y/Z"], &["", "/a", "a/", "a/b/c", "X/a", "-a", &long]);
        check(label_value, &["", "a", "A-b_c.1"], &["-", "a-", "a b", &long]);
        check(c_identifier, &["a", "_", "A1"], &["", "1", "a-b"]);
        check(env_var_name, &["a", "a.b", "1 a"], &["", "a=b", "ä", "\t"]);
        check(config_map_key, &["a.b", "_", "...a".trim_start_matches("..")], &["", ".", "..", "..a", "a/b"]);
        check(port_name, &["http", "a-1", "1a"], &["", "1", "a--b", "-a", "a-", "A", "sixteen-letters-"]);
        check(http_header_name, &["X-A"], &["", "a b"]);
    }

    #[test]
    fn wording() {
        assert_eq!(dns_1123_subdomain("A"), [SUBDOMAIN_ERROR]);
        assert_eq!(
            dns_1123_label("A"),
            [
                "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and \
              end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is \
              '[a-z0-9]([-a-z0-9]*[a-z0-9])?')"
            ]
        );
        assert_eq!(
            qualified_name("a/b/c"),
            [
                "a qualified name must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an \
              alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is \
              '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]') with an optional DNS subdomain prefix and '/' (e.g. \
              'example.com/MyName')"
            ]
        );
        assert_eq!(dns_1123_label(&"a".repeat(64)), ["must be no more than 63 characters"]);
        assert_eq!(label_value(&"a".repeat(64)), ["must be no more than 63 bytes"]);
        assert_eq!(qualified_name("/a"), ["prefix part must be non-empty"]);
    }

    #[test]
    fn a_prefix_may_end_in_a_dash() {
        assert!(NameRule::Subdomain.check("web-", true).is_empty());
        assert!(!NameRule::Subdomain.check("web-", false).is_empty());
        assert!(!NameRule::Subdomain.check("-", true).is_empty());
        assert!(!NameRule::Subdomain.check("ä-", true).is_empty());
        assert!(NameRule::PathSegment.check("system:node", false).is_empty());
        assert_eq!(NameRule::PathSegment.check("a/b", false), ["may not contain '/'"]);
        assert_eq!(NameRule::PathSegment.check("..", false), ["may not be '..'"]);
    }

    #[test]
    fn generated_names_are_repeatable_valid_and_fit_a_label() {
        let name = generate("web-", 7);
        assert_eq!(name, generate("web-", 7));
        assert_ne!(name, generate("web-", 8));
        assert_eq!(name.len(), 9);
        assert!(dns_1123_label(&name).is_empty());
        assert_eq!(generate(&"a".repeat(100), 1).len(), LABEL_MAX);
    }
}

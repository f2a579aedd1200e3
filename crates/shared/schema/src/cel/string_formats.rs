//! Validates the OpenAPI string formats that Kubernetes checks. Other formats are only documentation.

use std::net::Ipv6Addr;
use std::sync::LazyLock;

use regex::Regex;

use crate::cel::duration;
use crate::cel::url::Url;

pub(crate) fn matches_format(format: &str, text: &str) -> bool {
    check_known_format(format, text).unwrap_or(true)
}

/// Returns whether a format is known for a type. Only strings and numbers have checked formats.
pub(crate) fn is_known(of_type: &str, format: &str) -> bool {
    match of_type {
        "" | "string" => check_known_format(format, "").is_some(),
        "integer" => matches!(format, "int32" | "int64"),
        "number" => matches!(format, "float" | "double"),
        _ => true,
    }
}

/// Checks a string against a format, or returns `None` for an unknown format. Dashes in the format's name are ignored.
fn check_known_format(format: &str, text: &str) -> Option<bool> {
    Some(match format.replace('-', "").as_str() {
        "password" => true,
        "datetime" => is_date_time(text),
        "date" => text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok(),
        "duration" => duration::parse_openapi_duration(text).is_some(),
        "uri" => text == "*" || Url::parse(text).is_some(),
        "ipv4" => is_ipv4(text) || (text.contains('.') && text.parse::<Ipv6Addr>().is_ok()),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => is_cidr(text),
        "byte" => !text.is_empty() && bytes(text).is_some(),
        "mac" => is_mac(text),
        "hostname" => is_hostname(text),
        "k8sshortname" => api::names::dns_1123_label(text).is_empty(),
        "k8slongname" => api::names::dns_1123_subdomain(text).is_empty(),
        other => {
            PATTERNS.iter().find(|(name, _)| *name == other)?.1.is_match(text) && has_valid_check_digit(other, text)
        }
    })
}

/// Verifies the check digit of an ISBN or a credit card number.
fn has_valid_check_digit(format: &str, text: &str) -> bool {
    let digits = text.chars().rev().filter_map(|c| if c == 'X' { Some(10) } else { c.to_digit(10) });
    let sum =
        |weighed: fn(u32, u32) -> u32| (0..).zip(digits.clone()).map(|(at, digit)| weighed(at, digit)).sum::<u32>();
    let remainder = match format {
        "isbn" | "isbn10" if digits.clone().count() == 10 => sum(|at, digit| (at + 1) * digit) % 11,
        "isbn" | "isbn13" => sum(|at, digit| (1 + at % 2 * 2) * digit) % 10,
        "creditcard" => sum(|at, digit| digit + at % 2 * (digit + digit / 5)) % 10,
        _ => 0,
    };
    remainder == 0
}

fn is_cidr(text: &str) -> bool {
    let Some((address, bits)) = text.split_once('/') else { return false };
    let bits: Option<u8> = bits.parse().ok().filter(|_| !bits.starts_with('+'));
    let within = |most: u8| bits.is_some_and(|bits| bits <= most);
    (is_ipv4(address) && within(32)) || (address.parse::<Ipv6Addr>().is_ok() && within(128))
}

pub(crate) fn bytes(text: &str) -> Option<Vec<u8>> {
    gosyntax::base64(text).ok()
}

/// Accepts numbers with leading zeros too.
fn is_ipv4(text: &str) -> bool {
    text.split('.').count() == 4 && text.split('.').all(|part| !part.starts_with('+') && part.parse::<u8>().is_ok())
}

/// Accepts Ethernet, EUI-64 and InfiniBand addresses.
fn is_mac(text: &str) -> bool {
    [(':', 2), ('-', 2), ('.', 4)].into_iter().any(|(separator, digits): (char, usize)| {
        let is_group = |group: &str| group.len() == digits && group.bytes().all(|c| c.is_ascii_hexdigit());
        text.split(separator).all(is_group) && matches!(text.split(separator).count() * digits / 2, 6 | 8 | 20)
    })
}

fn is_date_time(text: &str) -> bool {
    static TIME: LazyLock<Regex> =
        LazyLock::new(|| pattern(r"(?-u)^([01]\d|2[0-3])(:[0-5]\d){2}([.,]\d+)?([zZ]|[+-]\d\d:\d\d)$"));
    text.split_once(['T', 't']).is_some_and(|(date, time)| matches_format("date", date) && TIME.is_match(time))
}

/// Allows Unicode letters. If there are several labels, the last must consist of two or more letters. Unlike upstream,
/// it accepts a single label with a hyphen, such as `my-host`, and no symbols.
fn is_hostname(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.trim_matches('-') == label
            && label.chars().all(|c| c.is_alphanumeric() || c == '-')
    };
    let is_top = |(_, last): (&str, &str)| last.chars().count() > 1 && last.chars().all(char::is_alphabetic);
    text.len() <= 255 && text.split('.').all(is_label) && text.rsplit_once('.').is_none_or(is_top)
}

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("a pattern written here compiles")
}

static PATTERNS: LazyLock<Vec<(&str, Regex)>> = LazyLock::new(|| {
    let words = r#"[^\s@<>.",:;()\[\]\\]+(\.[^\s@<>.",:;()\[\]\\]+)*"#;
    let address = format!(r#"({words}|"[^"]+")@({words}|\[[0-9A-Fa-f.:]+\])"#);
    let email = format!(r"^( *{address}|[^<>]*<{address}>) *(\([^()]*\) *)?$");
    let level = r"\s*([1-9]?[0-9]|1[0-9]{2}|2[0-4][0-9]|25[0-5])\s*";
    let color = format!(r"^rgb\({level},{level},{level}\)$");
    let written = [
        ("email", email.as_str()),
        ("uuid", r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}$"),
        ("uuid3", r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?3[0-9a-f]{3}-?[0-9a-f]{4}-?[0-9a-f]{12}$"),
        ("uuid4", r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$"),
        ("uuid5", r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?5[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$"),
        ("bsonobjectid", r"^[0-9A-Fa-f]{24}$"),
        ("hexcolor", r"^#?([0-9a-fA-F]{3}|[0-9a-fA-F]{6})$"),
        ("isbn", r"^[ -]*(([0-9][ -]*){9}[0-9X][ -]*|([0-9][ -]*){13})$"),
        ("isbn10", r"^[ -]*([0-9][ -]*){9}[0-9X][ -]*$"),
        ("isbn13", r"^[ -]*([0-9][ -]*){13}$"),
        ("ssn", r"^[0-9]{3}[- ][0-9]{2}[- ][0-9]{4}$"),
        // Unlike upstream, the number may be from any issuer.
        ("creditcard", r"^\d[\d -]{11,21}\d$"),
        ("rgbcolor", color.as_str()),
    ];
    written.into_iter().map(|(name, text)| (name, pattern(text))).collect()
});

#[cfg(test)]
mod tests {
    use super::matches_format;

    #[test]
    fn texts_of_their_formats() {
        let check = |format: &str, good: &[&str], bad: &[&str]| {
            good.iter().for_each(|text| assert!(matches_format(format, text), "{format} {text}"));
            bad.iter().for_each(|text| assert!(!matches_format(format, text), "{format} {text}"));
        };
        check("date-time", &["2026-01-01T00:00:00Z", "2026-01-01T00:00:00.5+02:00"], &["2026-01-01", "x"]);
        check("date", &["2026-01-01"], &["2026-13-01", "2026-01-01T00:00:00Z"]);
        check("duration", &["1h30m", "5 minutes", "0", "1.5s"], &["x", "5", "5 parsecs"]);
        check("ipv4", &["10.0.0.1", "010.0.0.1", "::ffff:1.2.3.4"], &["10.0.0", "::1"]);
        check("cidr", &["10.0.0.0/8", "fd00::/8"], &["10.0.0.0", "10.0.0.0/33"]);
        check("byte", &["aGk=", "aGl="], &["a", ""]);
        check("uuid", &["123e4567-e89b-12d3-a456-426614174000"], &["123"]);
        check("email", &["a@b.c", "A <a@b.c>", r#""a b"@c"#], &["a", "a..b@c"]);
        check("date-time", &["9999-12-31T23:59:59Z"], &["2024-01-01 00:00:00Z", "2024-01-01T00:00Z"]);
        check("duration", &["1d", "100millis", "PT1H"], &[""]);
        check("uri", &["http://a/b c", "/a"], &["a b:c", "a.b"]);
        check("hostname", &["ü.de", "a1"], &["a.b1", "a_b", "a.bc."]);
        check("mac", &["00:00:5e:00:53:01", "02-00-5e-10-00-00-00-01", "0000.5e00.5301"], &["00:00-5e:00:53:01", ""]);
        check("isbn", &["978-0321751041", "0 321 75104 3"], &["978-032175104"]);
        check("isbn", &["080442957X"], &["0321751044", "9780321751042"]);
        check("creditcard", &["5555 5555 5555 4444"], &["4111111111111112"]);
        check("email", &[" a@b (c)", "a@[1.2.3.4]"], &["a,b@c", "mailto:a@b", "a@b;"]);
        check("rgbcolor", &["rgb(255, 0, 19)"], &["rgb(256,0,0)"]);
        check("ssn", &["111-11-1111"], &["111111111"]);
        check("cidr", &[], &["10.0.0.0/+8"]);
        check("int-or-string", &["anything"], &[]);
    }
}

//! The JSONPath subset that CRDs use: `.spec.replicas`, `.metadata.labels['app\.io/name']`,
//! `.status.conditions[?(@.type=="Ready")].status`.

use std::cmp::Ordering;
use std::collections::HashSet;

use serde_json::Value;

/// Limits the size of a union, because each member may scan a whole list.
const MAX_UNION_MEMBERS: usize = 64;

#[derive(Clone, Debug, PartialEq)]
pub struct JsonPath(Vec<Step>);

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Field(String),
    /// A negative index counts from the end.
    Index(i64),
    /// `[from:to]`. Negative bounds count from the end.
    Slice(i64, i64),
    All,
    /// `[0,2]`. Each value is selected only once, because consecutive unions would otherwise multiply the results.
    Union(Vec<Step>),
    /// `..`: the value and everything in it.
    Descendants,
    /// The list items that satisfy a filter.
    Where(Condition),
}

#[derive(Clone, Debug, PartialEq)]
struct Condition {
    path: JsonPath,
    /// Without a comparison, the filter tests that the path exists.
    compared: Option<(Operator, Operand)>,
}

#[derive(Clone, Debug, PartialEq)]
enum Operand {
    Literal(Value),
    Path(JsonPath),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// Longer operators come first, so that `<=` is not read as `<`.
const OPERATORS: &[(&str, Operator)] = &[
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

/// A syntax error, with the remaining text from where parsing failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unrecognized path at {0:?}")]
pub struct BadPath(String);

impl std::str::FromStr for JsonPath {
    type Err = BadPath;

    fn from_str(text: &str) -> Result<Self, BadPath> {
        let (path, rest) = parse(text.strip_prefix('$').unwrap_or(text), true)?;
        if rest.trim_end().is_empty() { Ok(path) } else { Err(BadPath(rest.to_owned())) }
    }
}

impl JsonPath {
    /// Returns all matches, in order.
    pub fn find<'a>(&self, root: &'a Value) -> Vec<&'a Value> {
        self.0.iter().fold(vec![root], |found, step| found.into_iter().flat_map(|value| step.select(value)).collect())
    }

    pub fn first<'a>(&self, root: &'a Value) -> Option<&'a Value> {
        self.find(root).into_iter().next()
    }

    /// Returns the field names, if the path consists only of fields.
    pub fn fields(&self) -> Option<Vec<&str>> {
        fn name(step: &Step) -> Option<&str> {
            match step {
                Step::Field(name) => Some(name),
                _ => None,
            }
        }
        self.0.iter().map(name).collect()
    }
}

impl Step {
    fn select<'a>(&self, value: &'a Value) -> Vec<&'a Value> {
        let items = value.as_array().map_or(&[][..], Vec::as_slice);
        match self {
            Self::Field(name) => value.get(name).into_iter().collect(),
            Self::Index(at) => {
                let at = if *at < 0 { at.saturating_add_unsigned(items.len() as u64) } else { *at };
                usize::try_from(at).ok().and_then(|at| items.get(at)).into_iter().collect()
            }
            Self::Slice(from, to) => {
                let place = |at: i64| {
                    let distance = usize::try_from(at.unsigned_abs()).unwrap_or(usize::MAX).min(items.len());
                    if at < 0 { items.len() - distance } else { distance }
                };
                items.get(place(*from)..place(*to)).unwrap_or_default().iter().collect()
            }
            Self::Descendants => {
                let below = Self::All.select(value).into_iter().flat_map(|inner| self.select(inner));
                std::iter::once(value).chain(below).collect()
            }
            Self::All => match value {
                Value::Object(members) => members.values().collect(),
                _ => items.iter().collect(),
            },
            Self::Union(members) => {
                let mut seen = HashSet::new();
                let found = members.iter().flat_map(|member| member.select(value));
                found.filter(|one| seen.insert(std::ptr::from_ref::<Value>(one))).collect()
            }
            Self::Where(condition) => items.iter().filter(|item| condition.holds(item)).collect(),
        }
    }
}

impl Condition {
    fn holds(&self, item: &Value) -> bool {
        let Some(found) = self.path.first(item) else { return false };
        let Some((operator, wanted)) = &self.compared else { return true };
        let wanted = match wanted {
            Operand::Literal(value) => Some(value),
            Operand::Path(path) => path.first(item),
        };
        let Some(wanted) = wanted else { return false };
        let order = match (found, wanted) {
            (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
            (Value::Number(a), Value::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()),
            (a, b) => (a == b).then_some(Ordering::Equal),
        };
        match operator {
            Operator::Equal => order == Some(Ordering::Equal),
            Operator::NotEqual => order != Some(Ordering::Equal),
            Operator::Less => order == Some(Ordering::Less),
            Operator::Greater => order == Some(Ordering::Greater),
            Operator::LessOrEqual => order.is_some_and(Ordering::is_le),
            Operator::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        }
    }
}

/// Parses the longest possible path, and returns it with the remaining text. Only a path outside a filter (`is_outer`)
/// may contain filters and one `..`.
fn parse(mut rest: &str, is_outer: bool) -> Result<(JsonPath, &str), BadPath> {
    let mut steps = Vec::new();
    loop {
        let step;
        // A second `..` would multiply the results.
        if rest.starts_with("..") && is_outer && !steps.contains(&Step::Descendants) {
            (step, rest) = (Step::Descendants, &rest[1..]);
        } else if let Some(after) = rest.strip_prefix('.') {
            // A dot alone is the object itself.
            if after.is_empty() || after.starts_with('[') {
                rest = after;
                continue;
            }
            (step, rest) = parse_field(after)?;
        } else if rest.starts_with("[?(") && !is_outer {
            return Err(BadPath(rest.to_owned()));
        } else if let Some(after) = rest.strip_prefix('[') {
            (step, rest) = parse_bracket(after)?;
        } else {
            return Ok((JsonPath(steps), rest));
        }
        steps.push(step);
    }
}

/// Parses a field name. A backslash escapes the next character.
fn parse_field(text: &str) -> Result<(Step, &str), BadPath> {
    let (mut name, mut letters) = (String::new(), text.char_indices());
    let mut end = text.len();
    while let Some((at, letter)) = letters.next() {
        match letter {
            '\\' => name.extend(letters.next().map(|(_, escaped)| escaped)),
            '.' | '[' | ']' | ' ' | ')' | '=' | '!' | '<' | '>' | '}' => {
                end = at;
                break;
            }
            plain => name.push(plain),
        }
    }
    match name.as_str() {
        "" => Err(BadPath(text.to_owned())),
        "*" => Ok((Step::All, &text[end..])),
        _ => Ok((Step::Field(name), &text[end..])),
    }
}

/// Parses a bracket expression. `text` starts after the opening bracket.
fn parse_bracket(text: &str) -> Result<(Step, &str), BadPath> {
    let bad = || BadPath(text.to_owned());
    if let Some(filter) = text.strip_prefix("?(") {
        let (condition, rest) = parse_condition(filter)?;
        let rest = rest.trim_start().strip_prefix(')').ok_or_else(bad)?;
        return Ok((Step::Where(condition), rest.trim_start().strip_prefix(']').ok_or_else(bad)?));
    }
    let (mut members, mut rest) = (Vec::new(), text);
    while members.len() < MAX_UNION_MEMBERS {
        let (step, after) = parse_member(rest.trim_start())?;
        members.push(step);
        if let Some(after) = after.trim_start().strip_prefix(']') {
            return Ok((if members.len() == 1 { members.remove(0) } else { Step::Union(members) }, after));
        }
        rest = after.trim_start().strip_prefix(',').ok_or_else(bad)?;
    }
    Err(bad())
}

/// Parses a quoted name, an index, a slice or `*`, and returns the remaining text too.
fn parse_member(text: &str) -> Result<(Step, &str), BadPath> {
    let bad = || BadPath(text.to_owned());
    if text.starts_with(['\'', '"']) {
        return parse_quoted(text).map(|(name, rest)| (Step::Field(name), rest));
    }
    let (inner, rest) = text.split_at(text.find([',', ']']).ok_or_else(bad)?);
    let number = |text: &str, absent: i64| if text.is_empty() { Ok(absent) } else { text.parse().map_err(|_| bad()) };
    let step = match (inner.trim(), inner.trim().split_once(':')) {
        ("*", _) => Step::All,
        (_, Some((from, to))) => Step::Slice(number(from, 0)?, number(to, i64::MAX)?),
        (index, None) => Step::Index(number(index, 0)?),
    };
    Ok((step, rest))
}

fn parse_condition(text: &str) -> Result<(Condition, &str), BadPath> {
    let text = text.trim_start();
    let path = strip_at_sign(text).ok_or_else(|| BadPath(text.to_owned()))?;
    let (path, rest) = parse(path, false)?;
    let rest = rest.trim_start();
    let found = OPERATORS.iter().find_map(|(sign, operator)| Some((*operator, rest.strip_prefix(sign)?)));
    let Some((operator, rest)) = found else { return Ok((Condition { path, compared: None }, rest)) };
    let (operand, rest) = parse_operand(rest.trim_start())?;
    Ok((Condition { path, compared: Some((operator, operand)) }, rest))
}

fn parse_operand(text: &str) -> Result<(Operand, &str), BadPath> {
    if text.starts_with(['\'', '"']) {
        return parse_quoted(text).map(|(value, rest)| (Operand::Literal(value.into()), rest));
    }
    if let Some(path) = strip_at_sign(text) {
        return parse(path, false).map(|(path, rest)| (Operand::Path(path), rest));
    }
    let end = text.find(')').ok_or_else(|| BadPath(text.to_owned()))?;
    let value = serde_json::from_str(text[..end].trim()).map_err(|_| BadPath(text.to_owned()))?;
    Ok((Operand::Literal(value), &text[end..]))
}

/// Strips the optional `@` from a path inside a filter.
fn strip_at_sign(text: &str) -> Option<&str> {
    text.strip_prefix('@').or(text.starts_with('.').then_some(text))
}

/// Parses a string in single or double quotes, and returns the remaining text too.
fn parse_quoted(text: &str) -> Result<(String, &str), BadPath> {
    let mut letters = text.char_indices();
    let quote = letters.next().map(|(_, quote)| quote);
    let mut value = String::new();
    while let Some((at, letter)) = letters.next() {
        match letter {
            '\\' => value.extend(letters.next().map(|(_, escaped)| match escaped {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                other => other,
            })),
            end if Some(end) == quote => return Ok((value, &text[at + 1..])),
            plain => value.push(plain),
        }
    }
    Err(BadPath(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_and_what_they_lead_to() {
        let object = json!({
            "metadata": {"labels": {"app.io/name": "web"}},
            "spec": {"replicas": 3, "ports": [{"port": 80}, {"port": 443}]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}, {"type": "Old", "status": "False"}]},
        });
        let check = |path: &str, expected: Value| {
            let path: JsonPath = path.parse().expect("a path");
            assert_eq!(json!(path.find(&object)), expected, "{path:?}");
        };
        check(".spec.replicas", json!([3]));
        check("$.spec.replicas", json!([3]));
        check(".spec.ports[?(.port==80)].port ", json!([80]));
        check(".spec.none", json!([]));
        check(r".metadata.labels.app\.io/name", json!(["web"]));
        check(".metadata.labels['app.io/name']", json!(["web"]));
        check(".spec.ports[*].port", json!([80, 443]));
        check(".spec.ports[1].port", json!([443]));
        check(".spec.ports[-2].port", json!([80]));
        check(".spec.ports[-1:].port", json!([443]));
        check(".spec.ports[:1].port", json!([80]));
        check(".spec.ports[].port", json!([80]));
        check(".spec..port", json!([80, 443]));
        check(".spec.ports[-3].port", json!([]));
        check(".spec.ports[?(@.port > 100)].port", json!([443]));
        check(r#".status.conditions[?(@.type=="Ready")].status"#, json!(["True"]));
        check(".status.conditions[?(@.type != 'Ready')].status", json!(["False"]));
        check(".status.conditions[?(@.reason)].status", json!([]));
        check(".", json!([object]));
    }

    #[test]
    fn unions_and_comparisons_of_two_paths() {
        let list = json!([{"a": 1, "b": 2}, {"a": 3, "b": 3}, {"a": 4}]);
        let found = |path: &str| json!(path.parse::<JsonPath>().expect("a path").find(&list));
        assert_eq!(found("[2, 0].a"), json!([4, 1]));
        assert_eq!(found("[0,:2].a"), json!([1, 3]));
        assert_eq!(found("[0]['b','a']"), json!([2, 1]));
        assert_eq!(found("[?(@.a==@.b)].a"), json!([3]));
        assert_eq!(found("[?(@.a != @.b)].a"), json!([1]));
    }

    #[test]
    fn what_is_no_path() {
        for text in
            ["spec", ".a[", ".a[x]", ".a[?(@.b==1", ".a[?(b)]", ".a['b]", ".a...b", ".a b", ".a[?(@.b[?(@.c)])]"]
        {
            assert!(text.parse::<JsonPath>().is_err(), "{text}");
        }
    }

    #[test]
    fn plain_names() {
        let fields = |path: &str| path.parse::<JsonPath>().expect("a path").fields().map(|f| f.join("/"));
        assert_eq!(fields(".spec.a"), Some("spec/a".to_owned()));
        assert_eq!(fields(".spec[0]"), None);
    }
}

//! Reads structs, constants and marker comments from gofmt-formatted Go files.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::error::{Location, Result, Source};
use crate::exceptions::UNMARKED_ENUMS;
use crate::syntax::Token::{Group, Literal, Symbol, Word};
use crate::syntax::{self, Statement, Token};

/// The longest accepted chain of embedded structs, aliases or constants. Longer chains are assumed to be cycles.
const MAX_RESOLUTION_DEPTH: usize = 16;

/// The declarations of all files read so far, by qualified name.
#[derive(Default)]
pub(crate) struct Declarations {
    pub structs: BTreeMap<String, Vec<Field>>,
    /// The structs with `+structType=atomic`.
    pub atomic: BTreeSet<String>,
    aliases: BTreeMap<String, String>,
    enums: BTreeSet<String>,
    constants: BTreeMap<String, Constant>,
}

#[derive(Clone)]
pub(crate) struct Field {
    pub at: Location,
    pub json: JsonEncoding,
    /// The field number in the `protobuf` tag.
    pub number: Option<u32>,
    /// The qualified name of the type, without `*` and `[]`. Empty for other unnamed types, such as maps.
    pub type_name: String,
    pub pointer: bool,
    pub omit_empty: bool,
    pub omit_zero: bool,
    /// The marker comments, without their `+`.
    markers: Vec<String>,
    pub patch_strategy: Option<String>,
    pub patch_merge_key: Option<String>,
    default: Option<Expression>,
}

impl Field {
    /// Returns the values of the markers `+NAME=VALUE`, with an empty one for each `+NAME`.
    pub fn marker_values(&self, name: &str) -> Vec<&str> {
        let parts = self.markers.iter().map(|marker| marker.split_once('=').unwrap_or((marker, "")));
        parts.filter(|(key, _)| *key == name).map(|(_, value)| value.trim()).collect()
    }
}

/// How `encoding/json` treats a field.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum JsonEncoding {
    Named(String),
    /// An embedded struct, whose fields belong to the outer object.
    Inline,
    Skipped,
}

#[derive(Clone)]
struct Constant {
    at: Location,
    type_name: Option<String>,
    value: Expression,
}

#[derive(Clone)]
enum Expression {
    Value(Value),
    Constant(String),
    /// Anything else. This is an error only if a table needs the value.
    Unsupported,
}

impl Declarations {
    /// Adds the declarations of one file of `package`.
    pub fn add(&mut self, package: &str, source: &Source) -> Result<()> {
        let mut file = File { package, source, imports: BTreeMap::new() };
        for statement in syntax::parse(source)? {
            let [Word(keyword @ ("import" | "type" | "const")), rest @ ..] = &statement.tokens[..] else { continue };
            let specs = match rest {
                [Group('(', group)] => group.iter().map(|spec| (spec, &spec.tokens[..])).collect(),
                _ => vec![(&statement, rest)],
            };
            for (spec, tokens) in specs {
                match *keyword {
                    "import" => file.import(spec.line, tokens)?,
                    "type" => self.add_type(&file, spec, tokens)?,
                    _ => self.constants.extend(file.constant(spec.line, tokens)),
                }
            }
        }
        Ok(())
    }

    fn add_type(&mut self, file: &File, spec: &Statement, tokens: &[Token]) -> Result<()> {
        match tokens {
            [Word(name), Word("struct"), Group('{', body)] => {
                let fields = body.iter().map(|field| file.field(field)).collect::<Result<_>>()?;
                self.structs.insert(file.qualify(name), fields);
                self.atomic.extend(spec.markers.contains(&"structType=atomic").then(|| file.qualify(name)));
            }
            [Word(name), Symbol('='), Word(target)] => {
                self.aliases.insert(file.qualify(name), file.qualify(target));
            }
            [Word(name), Word("string")] if spec.markers.iter().any(|marker| is_enum_marker(marker)) => {
                self.enums.insert(file.qualify(name));
            }
            [Word(_), _, ..] => {}
            _ => return Err(file.source.at(spec.line).error("expected a type name and definition")),
        }
        Ok(())
    }

    fn unalias<'a>(&'a self, name: &'a str) -> &'a str {
        let chain = std::iter::successors(Some(name), |name| self.aliases.get(*name).map(String::as_str));
        chain.take(MAX_RESOLUTION_DEPTH).last().unwrap_or(name)
    }

    /// Finds a field by its JSON name, searching embedded structs breadth first. Also returns the declaring struct.
    pub fn field<'a>(&'a self, owner: &'a str, name: &str) -> Option<(&'a str, &'a Field)> {
        let mut level = BTreeSet::from([owner]);
        for _ in 0..MAX_RESOLUTION_DEPTH {
            for owner in std::mem::take(&mut level) {
                for field in self.structs.get(owner).into_iter().flatten() {
                    match &field.json {
                        JsonEncoding::Named(json) if json == name => return Some((owner, field)),
                        JsonEncoding::Inline => level.extend([self.unalias(&field.type_name)]),
                        _ => {}
                    }
                }
            }
        }
        None
    }

    /// Returns the JSON names of a struct's fields, including those of embedded structs.
    pub fn json_field_names(&self, owner: &str) -> Vec<&str> {
        let (mut names, mut level) = (Vec::new(), vec![owner]);
        for _ in 0..MAX_RESOLUTION_DEPTH {
            for field in std::mem::take(&mut level).into_iter().filter_map(|name| self.structs.get(name)).flatten() {
                match &field.json {
                    JsonEncoding::Named(name) => names.push(name.as_str()),
                    JsonEncoding::Inline => level.push(self.unalias(&field.type_name)),
                    JsonEncoding::Skipped => {}
                }
            }
        }
        names
    }

    /// Adds a field of a later version to the struct `owner`, with that version's constants if its type is new.
    pub fn add_newer_field(&mut self, owner: &str, field: &Field, later: &Self) {
        if later.enums.contains(&field.type_name) && self.enums.insert(field.type_name.clone()) {
            let members = later.constants.iter().filter(|(_, it)| it.type_name.as_ref() == Some(&field.type_name));
            self.constants.extend(members.map(|(name, constant)| (name.clone(), constant.clone())));
        }
        self.structs.entry(owner.to_owned()).or_default().push(field.clone());
    }

    /// Returns the constants of the field's type if that is an enum, and nothing otherwise.
    pub fn enum_values(&self, field: &Field) -> Result<BTreeSet<&str>> {
        let name = self.unalias(&field.type_name);
        if !self.enums.contains(name) && !UNMARKED_ENUMS.contains(&name) {
            return Ok(BTreeSet::new());
        }
        let members = self.constants.values().filter(|constant| constant.type_name.as_deref() == Some(name));
        members
            .map(|constant| {
                let value = self.evaluate(&constant.value).and_then(Value::as_str);
                value.ok_or_else(|| constant.at.error("enum value is not a string literal or a known constant"))
            })
            .collect()
    }

    /// Returns the value of the field's `+default` marker.
    pub fn default_value<'a>(&'a self, field: &'a Field) -> Result<Option<&'a Value>> {
        let invalid = || field.at.error("+default is not JSON or a reference to a known constant");
        field.default.as_ref().map(|default| self.evaluate(default).ok_or_else(invalid)).transpose()
    }

    fn evaluate<'a>(&'a self, mut expression: &'a Expression) -> Option<&'a Value> {
        for _ in 0..MAX_RESOLUTION_DEPTH {
            match expression {
                Expression::Value(value) => return Some(value),
                Expression::Constant(name) => expression = &self.constants.get(name)?.value,
                Expression::Unsupported => break,
            }
        }
        None
    }
}

/// Also accepts the marker behind a stability level, as in `+k8s:alpha(since: "1.36")=+k8s:enum`.
fn is_enum_marker(marker: &str) -> bool {
    matches!(marker, "enum" | "k8s:enum") || marker.ends_with("=+k8s:enum")
}

/// The scope in which one file's names are resolved.
struct File<'a> {
    package: &'a str,
    source: &'a Source,
    /// Import paths by local name.
    imports: BTreeMap<&'a str, &'a str>,
}

impl<'a> File<'a> {
    fn import(&mut self, line: usize, tokens: &[Token<'a>]) -> Result<()> {
        let (name, path) = match tokens {
            [Word(name), Literal(path)] => (*name, path),
            [Literal(path)] => (path.rsplit('/').next().unwrap_or(path).trim_matches('"'), path),
            _ => return Err(self.source.at(line).error("expected an import path")),
        };
        self.imports.insert(name, path.trim_matches('"'));
        Ok(())
    }

    fn qualify(&self, name: &str) -> String {
        let (package, name) = name.rsplit_once('.').unwrap_or((self.package, name));
        let path = self.imports.get(package).unwrap_or(&package);
        format!("{}.{name}", path.trim_start_matches("k8s.io/").replace('/', "."))
    }

    fn constant(&self, line: usize, tokens: &[Token]) -> Option<(String, Constant)> {
        let (name, mut type_name, mut value) = match tokens {
            [Word(name), Word(type_name), Symbol('='), value @ ..] => (name, Some(type_name), value),
            [Word(name), Symbol('='), value @ ..] => (name, None, value),
            _ => return None,
        };
        if let [Word(conversion), Group('(', arguments)] = value {
            type_name = type_name.or(Some(conversion));
            value = &arguments.first()?.tokens;
        }
        let value = match value {
            [Literal(text)] => unquote(text).map_or(Expression::Unsupported, |text| Expression::Value(text.into())),
            [Word(word)] => word.parse().map_or_else(|_| Expression::Constant(self.qualify(word)), Expression::Value),
            _ => Expression::Unsupported,
        };
        let type_name = type_name.map(|name| self.qualify(name));
        Some((self.qualify(name), Constant { at: self.source.at(line), type_name, value }))
    }

    fn field(&self, statement: &Statement) -> Result<Field> {
        let at = self.source.at(statement.line);
        let (tokens, tag) = match &statement.tokens[..] {
            [tokens @ .., Literal(tag)] => (tokens, unquote(tag)),
            tokens => (tokens, Some(String::new())),
        };
        let tag = tag.as_deref().and_then(parse_tag).ok_or_else(|| at.error("malformed struct tag"))?;
        let (name, field_type) = match tokens {
            [Word(_)] | [Symbol('*'), Word(_)] => (None, tokens),
            [Word(name), rest @ ..] => (Some(*name), rest),
            _ => return Err(at.error("expected a struct field")),
        };
        let options = |key| tag.get(key).unwrap_or(&"").split(',');
        let json = match (options("json").next().unwrap_or_default(), name) {
            ("-", _) => JsonEncoding::Skipped,
            ("", None) => JsonEncoding::Inline,
            ("", Some(name)) | (name, _) => JsonEncoding::Named(name.into()),
        };
        let type_name = match field_type.iter().find(|token| !matches!(token, Symbol('*') | Group('[', _))) {
            Some(Word("map" | "func" | "struct" | "interface" | "chan") | Symbol(_)) => String::new(),
            Some(Word(name)) => self.qualify(name),
            _ => return Err(at.error("expected a field type")),
        };
        Ok(Field {
            at,
            json,
            number: options("protobuf").nth(1).and_then(|number| number.parse().ok()),
            type_name,
            pointer: matches!(field_type, [Symbol('*'), ..]),
            omit_empty: options("json").skip(1).any(|option| option == "omitempty"),
            omit_zero: options("json").skip(1).any(|option| option == "omitzero"),
            markers: statement.markers.iter().map(ToString::to_string).collect(),
            patch_strategy: tag.get("patchStrategy").map(ToString::to_string),
            patch_merge_key: tag.get("patchMergeKey").map(ToString::to_string),
            default: statement.markers.iter().find_map(|marker| self.default_marker(marker)),
        })
    }

    fn default_marker(&self, marker: &str) -> Option<Expression> {
        let text = marker.strip_prefix("default=")?;
        Some(match text.strip_prefix("ref(").and_then(|rest| rest.strip_suffix(')')) {
            Some(name) => Expression::Constant(self.qualify(name)),
            None => text.parse().map_or(Expression::Unsupported, Expression::Value),
        })
    }
}

/// Decodes a string literal. Supports the escape sequences that Go shares with JSON.
fn unquote(literal: &str) -> Option<String> {
    if literal.starts_with('`') { Some(literal.trim_matches('`').into()) } else { serde_json::from_str(literal).ok() }
}

/// Splits a struct tag into its `key:"value"` pairs.
fn parse_tag(mut tag: &str) -> Option<BTreeMap<&str, &str>> {
    let mut pairs = BTreeMap::new();
    while !tag.trim().is_empty() {
        let (key, rest) = tag.split_once(":\"")?;
        let (value, rest) = rest.split_once('"')?;
        pairs.insert(key.trim(), value);
        tag = rest;
    }
    Some(pairs)
}

#[cfg(test)]
mod tests;

//! The signatures of operators and functions, from `data/functions.txt`. The evaluator has more functions than are
//! declared there, and stored expressions may keep using them.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::types::Type;

const TYPE_PARAMETERS: [&str; 2] = ["A", "B"];

/// The types bound to the type parameters in one call.
type TypeBindings<'n> = [Option<Type<'n>>; 2];

struct Overload {
    is_method: bool,
    /// The argument types, starting with the receiver.
    parameters: Vec<Type<'static>>,
    result: Type<'static>,
}

/// The lines of the table, with `X` expanded for each type after `for`.
static LINES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let lines =
        include_str!("../../data/functions.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let lines = lines.map(|line| line.split_once(" for ").unwrap_or((line, "")));
    lines.flat_map(|(line, each)| each.split(' ').map(|of| line.replace('X', of))).collect()
});

static OVERLOADS: LazyLock<HashMap<&str, Vec<Overload>>> = LazyLock::new(|| {
    let mut found: HashMap<_, Vec<_>> = HashMap::new();
    for line in LINES.iter() {
        let (names, signature) = line.split_once(" :: ").expect("a line has names and a signature");
        names.split(' ').for_each(|name| found.entry(name).or_default().push(Overload::parse(signature)));
    }
    found
});

pub(crate) fn is_declared(name: &str) -> bool {
    OVERLOADS.contains_key(name)
}

/// Returns the result type of a call, or `None` if no overload accepts the operands.
pub(super) fn resolve<'n>(name: &str, is_method: bool, operands: &[Type<'n>]) -> Option<Type<'n>> {
    let candidates =
        OVERLOADS.get(name)?.iter().filter(|of| of.is_method == is_method && of.parameters.len() == operands.len());
    let mut results = candidates.filter_map(|overload| overload.result_type(operands));
    let first = results.next()?;
    if results.all(|other| first.is_known() && other.is_known() && other.may_equal(&first)) {
        return Some(first);
    }
    Some(if operands.iter().all(Type::is_known) { Type::Dyn } else { Type::Unknown })
}

impl Overload {
    fn parse(signature: &'static str) -> Self {
        let (parameters, result) = signature.split_once(") -> ").expect("a signature has a result");
        let (receiver, arguments) = parameters.split_once(".(").unwrap_or(("", &parameters[1..]));
        let parameters = [parse_types(receiver), parse_types(arguments)].concat();
        Self { is_method: !receiver.is_empty(), parameters, result: parse_type(result) }
    }

    fn result_type<'n>(&self, operands: &[Type<'n>]) -> Option<Type<'n>> {
        let mut bound = TypeBindings::default();
        let fits = self.parameters.iter().zip(operands).all(|(wanted, given)| bind(wanted, given, &mut bound));
        fits.then(|| substitute(&self.result, &bound))
    }
}

fn parse_types(list: &'static str) -> Vec<Type<'static>> {
    let mut depth = 0;
    let separates = |c: char| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        c == ',' && depth == 0
    };
    list.split_terminator(separates).map(str::trim).map(parse_type).collect()
}

fn parse_type(text: &'static str) -> Type<'static> {
    match text.strip_suffix(')').and_then(|text| text.split_once('(')) {
        Some((name, parts)) => Type::Of(name, parse_types(parts)),
        None if text == "dyn" => Type::Dyn,
        None => Type::Plain(text),
    }
}

fn type_parameter_index(of: &Type<'_>) -> Option<usize> {
    TYPE_PARAMETERS.iter().position(|parameter| matches!(of, Type::Plain(name) if name == parameter))
}

fn bind<'n>(wanted: &Type<'n>, given: &Type<'n>, bound: &mut TypeBindings<'n>) -> bool {
    if let Some(at) = type_parameter_index(wanted) {
        let known = bound[at].get_or_insert_with(|| given.clone());
        let fits = known.is_compatible_with(given);
        *known = known.union_with(given);
        return fits;
    }
    match (wanted, given) {
        (Type::Of(_, parts), Type::Unknown) => parts.iter().all(|part| bind(part, given, bound)),
        (Type::Of(a, wanted), Type::Of(b, given)) => a == b && wanted.iter().zip(given).all(|(a, b)| bind(a, b, bound)),
        _ => wanted.is_compatible_with(given),
    }
}

fn substitute<'n>(result: &Type<'n>, bound: &TypeBindings<'n>) -> Type<'n> {
    match (type_parameter_index(result), result) {
        (Some(at), _) => bound[at].clone().unwrap_or(Type::Unknown),
        (None, Type::Of(name, parts)) => Type::Of(name, parts.iter().map(|part| substitute(part, bound)).collect()),
        (None, _) => result.clone(),
    }
}

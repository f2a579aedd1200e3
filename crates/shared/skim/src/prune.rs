//! Copies JSON text without some of its fields.

use crate::scanner::{Error, Skim};

/// Selects the fields of an object. For a list, it applies to each item.
#[derive(Clone, Copy, Debug)]
pub enum Fields {
    /// Keeps the whole value.
    All,
    /// Removes the field that holds the value.
    None,
    /// Applies the given rules, and keeps all other fields.
    Except(&'static [(&'static str, Fields)]),
    /// Applies the given rules, and removes all other fields.
    Only(&'static [(&'static str, Fields)]),
}

/// Appends the selected fields of the next value to `out`. Removed fields are not validated.
pub fn prune(json: &mut Skim<'_>, fields: Fields, out: &mut Vec<u8>) -> Result<(), Error> {
    let (rules, others) = match fields {
        Fields::Except(rules) => (rules, Fields::All),
        Fields::Only(rules) => (rules, Fields::None),
        Fields::All | Fields::None => return copy(json, out),
    };
    let brackets = match json.peek()? {
        b'[' => *b"[]",
        b'{' => *b"{}",
        _ => return copy(json, out),
    };
    out.push(brackets[0]);
    json.for_each_in_brackets(brackets, |json| {
        let mut inner = fields;
        if brackets[0] == b'{' {
            let start = json.rest;
            let name = json.text()?;
            json.expect(b':')?;
            inner = rules.iter().find(|(known, _)| known.as_bytes() == &*name).map_or(others, |(_, rule)| *rule);
            if matches!(inner, Fields::None) {
                return json.skip().map(drop);
            }
            out.extend_from_slice(&start[..start.len() - json.rest.len()]);
        }
        prune(json, inner, out)?;
        out.push(b',');
        Ok(())
    })?;
    out.pop_if(|last| *last == b',');
    out.push(brackets[1]);
    Ok(())
}

fn copy(json: &mut Skim<'_>, out: &mut Vec<u8>) -> Result<(), Error> {
    json.skip().map(|value| out.extend_from_slice(value))
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    const RULES: Fields = Fields::Except(&[("a", Fields::None), ("b", Fields::Only(&[("\"", Fields::All)]))]);

    fn random(rng: &mut StdRng, depth: u32) -> Value {
        let text = |rng: &mut StdRng| ["a", "b", "\"", "é,", "}]\\"][rng.random_range(0..5)];
        match rng.random_range(0..if depth == 0 { 2 } else { 6 }) {
            0 => json!([null, true, -1.5e9])[rng.random_range(0..3)].clone(),
            1 => text(rng).into(),
            2 => (0..rng.random_range(0..3)).map(|_| random(rng, depth - 1)).collect(),
            _ => (0..rng.random_range(0..5)).map(|_| (text(rng), random(rng, depth - 1))).collect(),
        }
    }

    fn apply_rules(value: &mut Value, is_in_b: bool) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| apply_rules(item, is_in_b)),
            Value::Object(fields) if is_in_b => fields.retain(|name, _| name == "\""),
            Value::Object(fields) => {
                fields.remove("a");
                fields.get_mut("b").into_iter().for_each(|b| apply_rules(b, true));
            }
            _ => {}
        }
    }

    #[test]
    fn pruning_text_equals_pruning_the_decoded_value() {
        for seed in 0..2000 {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut value = json!([random(&mut rng, 4)]);
            let (text, mut out) = (if rng.random() { format!("{value:#}") } else { value.to_string() }, Vec::new());
            prune(&mut Skim::new(text.as_bytes()), RULES, &mut out).expect("valid JSON");
            apply_rules(&mut value, false);
            assert_eq!(serde_json::from_slice::<Value>(&out).ok(), Some(value), "seed {seed}");
            let cut = &text.as_bytes()[..rng.random_range(0..text.len())];
            assert_eq!(prune(&mut Skim::new(cut), RULES, &mut out), Err(Error::Json), "seed {seed}");
        }
    }
}

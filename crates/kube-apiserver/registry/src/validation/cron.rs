//! Cron schedules: five fields or a descriptor. Errors have the messages of the parser that upstream uses.

/// The range of one field, and the names of its values.
struct FieldBounds {
    min: u32,
    max: u32,
    names: &'static [&'static str],
}

const MONTHS: [&str; 13] = ["", "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
const FIELDS: [FieldBounds; 5] = [
    FieldBounds { min: 0, max: 59, names: &[] },
    FieldBounds { min: 0, max: 23, names: &[] },
    FieldBounds { min: 1, max: 31, names: &[] },
    FieldBounds { min: 1, max: 12, names: &MONTHS },
    FieldBounds { min: 0, max: 6, names: &DAYS },
];
const DESCRIPTORS: [&str; 8] =
    ["@yearly", "@annually", "@monthly", "@weekly", "@daily", "@midnight", "@hourly", "@every"];

/// Checks a schedule. The error is the message for the client.
pub fn parse(schedule: &str) -> Result<(), String> {
    if schedule.is_empty() {
        return Err("empty spec string".to_owned());
    }
    if schedule.starts_with('@') {
        return check_descriptor(schedule);
    }
    let fields: Vec<&str> = schedule.split_whitespace().collect();
    if fields.len() != FIELDS.len() {
        return Err(format!("expected exactly 5 fields, found {}: [{}]", fields.len(), fields.join(" ")));
    }
    fields.iter().zip(&FIELDS).try_for_each(|(text, bounds)| check_field(text, bounds))
}

fn check_descriptor(text: &str) -> Result<(), String> {
    if let Some(duration) = text.strip_prefix("@every ") {
        return match every_interval_seconds(duration).is_some() {
            true => Ok(()),
            false => Err(format!("failed to parse duration {text}: time: invalid duration \"{duration}\"")),
        };
    }
    match DESCRIPTORS[..7].contains(&text) {
        true => Ok(()),
        false => Err(format!("unrecognized descriptor: {text}")),
    }
}

/// Returns the interval of `@every 1h30m` in seconds, at least one. The controller uses this too, so every accepted
/// schedule can run.
pub fn every_interval_seconds(text: &str) -> Option<u64> {
    let nanoseconds = schema::cel::duration::strict(text)?;
    Some((nanoseconds / 1_000_000_000).max(1).unsigned_abs())
}

fn check_field(text: &str, bounds: &FieldBounds) -> Result<(), String> {
    text.split(',')
        .filter(|expression| !expression.is_empty())
        .try_for_each(|expression| check_range(expression, bounds))
}

/// Checks one item of a field: `number`, `from-to` or `*`, each with an optional `/step`.
fn check_range(expression: &str, bounds: &FieldBounds) -> Result<(), String> {
    let steps: Vec<&str> = expression.split('/').collect();
    let ends: Vec<&str> = steps[0].split('-').collect();
    let (start, mut end) = match ends.as_slice() {
        ["*" | "?", ..] => (bounds.min, bounds.max),
        [one] => {
            let one = number_or_name(one, bounds)?;
            (one, one)
        }
        [from, to] => (number_or_name(from, bounds)?, number_or_name(to, bounds)?),
        _ => return Err(format!("too many hyphens: {expression}")),
    };
    let step = match steps.as_slice() {
        [_] => 1,
        [_, step] => {
            if ends.len() == 1 {
                end = bounds.max;
            }
            parse_number(step)?
        }
        _ => return Err(format!("too many slashes: {expression}")),
    };
    if start < bounds.min {
        return Err(format!("beginning of range ({start}) below minimum ({}): {expression}", bounds.min));
    }
    if end > bounds.max {
        return Err(format!("end of range ({end}) above maximum ({}): {expression}", bounds.max));
    }
    if start > end {
        return Err(format!("beginning of range ({start}) beyond end of range ({end}): {expression}"));
    }
    if step == 0 {
        return Err(format!("step of range should be a positive number: {expression}"));
    }
    Ok(())
}

fn number_or_name(text: &str, bounds: &FieldBounds) -> Result<u32, String> {
    let name = text.to_ascii_lowercase();
    match bounds.names.iter().position(|n| !n.is_empty() && *n == name) {
        Some(index) => Ok(index as u32),
        None => parse_number(text),
    }
}

fn parse_number(text: &str) -> Result<u32, String> {
    match text.parse::<i64>() {
        Ok(number) if number < 0 => Err(format!("negative number ({number}) not allowed: {text}")),
        Ok(number) => u32::try_from(number).map_err(|_| format!("failed to parse int from {text}")),
        Err(_) => Err(format!("failed to parse int from {text}: strconv.Atoi: parsing \"{text}\": invalid syntax")),
    }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn words() {
        let check = |schedule: &str, expected: &str| {
            assert_eq!(parse(schedule).err().unwrap_or_default(), expected, "{schedule}");
        };
        check("*/5 * * * *", "");
        check("0 0 1 JAN-mar mon,WED", "");
        check("0,30, * * * *", "");
        check("@hourly", "");
        check("*-5 * * * *", "");
        check("@every 1h30m", "");
        check("nope", "expected exactly 5 fields, found 1: [nope]");
        check("60 * * * *", "end of range (60) above maximum (59): 60");
        check("* * 0 * *", "beginning of range (0) below minimum (1): 0");
        check("5-3 * * * *", "beginning of range (5) beyond end of range (3): 5-3");
        check("*/0 * * * *", "step of range should be a positive number: */0");
        check("a * * * *", "failed to parse int from a: strconv.Atoi: parsing \"a\": invalid syntax");
        check("@never", "unrecognized descriptor: @never");
    }
}

//! Finds the name that a mistyped one probably meant.

const MAX_NAME_BYTES: usize = 253;

/// Returns the distance to a name that differs by a typo, or by one extra or missing part. Lower is closer.
fn distance(wanted: &str, name: &str) -> Option<usize> {
    if wanted == name || wanted.len().max(name.len()) > MAX_NAME_BYTES {
        return None;
    }
    let mut pair = [wanted, name].map(|name| name.to_ascii_lowercase().replace(['_', '.'], "-"));
    pair.sort_by_key(String::len);
    let [short, long] = &pair;
    let (allowed, extra) = ((long.len() / 3).min(2), long.len() - short.len());
    let edits = (extra <= allowed).then(|| strsim::osa_distance(short, long)).filter(|edits| *edits <= allowed);
    let is_part = long.starts_with(&format!("{short}-"))
        || long.ends_with(&format!("-{short}"))
        || (short.len() > extra && long.starts_with(short.as_str()));
    edits.or(is_part.then_some(2 + extra))
}

pub fn is_near(wanted: &str, name: &str) -> bool {
    distance(wanted, name).is_some()
}

pub fn closest<'a>(wanted: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    names.into_iter().filter_map(|name| Some((distance(wanted, name)?, name))).min().map(|(_, name)| name)
}

/// A line of evidence that suggests the closest name.
pub fn suggest<'a>(wanted: &str, names: impl IntoIterator<Item = &'a str>) -> Option<String> {
    closest(wanted, names).map(|name| format!("Did you mean {name}?"))
}

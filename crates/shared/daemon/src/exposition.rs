//! The two text formats of a metrics page, and the choice between them by `Accept`.
//!
//! Daemons build a page with [`CONTENT_TYPE`], from a registry, by hand, or both. [`negotiate`] then rewrites its
//! comment lines for the client, and sorts labels by name. Sample lines are the same in both formats.

use std::collections::{HashMap, HashSet};
use std::fmt::Write as _;

use http::{HeaderMap, StatusCode, header};

use crate::metrics::CONTENT_TYPE;

const TEXT_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const COUNTER_SUFFIX: &str = "_total";

/// Converts a metrics page, given as status, content type and body, to the format that the request's headers choose:
/// the Prometheus text format unless they prefer OpenMetrics. Answers of another content type pass unchanged.
pub fn negotiate(
    headers: &HeaderMap,
    (status, content_type, body): (StatusCode, &'static str, String),
) -> (StatusCode, &'static str, String) {
    if content_type != CONTENT_TYPE {
        return (status, content_type, body);
    }
    let accept = headers.get_all(header::ACCEPT).into_iter().filter_map(|value| value.to_str().ok());
    match Format::choose(accept) {
        Format::Text => (status, TEXT_CONTENT_TYPE, render(&body, Format::Text)),
        Format::OpenMetrics => (status, CONTENT_TYPE, render(&body, Format::OpenMetrics)),
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Format {
    Text,
    OpenMetrics,
}

impl Format {
    /// The first supported format with the highest quality. Wildcards choose nothing, as in Prometheus's Go client.
    fn choose<'a>(accept: impl Iterator<Item = &'a str>) -> Self {
        let offers = accept.flat_map(|value| value.split(',')).filter_map(Self::of_media_range);
        offers.fold((Self::Text, 0.0), |best, offer| if offer.1 > best.1 { offer } else { best }).0
    }

    /// The format and quality of one entry of `Accept`.
    fn of_media_range(range: &str) -> Option<(Self, f32)> {
        let mut parts = range.split(';');
        let media_type = parts.next()?.trim().to_ascii_lowercase();
        let (mut version, mut quality) = ("", 1.0);
        for (name, value) in parts.filter_map(|part| part.split_once('=')) {
            match name.trim() {
                "version" => version = value.trim().trim_matches('"'),
                "q" | "Q" => quality = value.trim().parse().ok()?,
                _ => {}
            }
        }
        match (media_type.as_str(), version) {
            ("text/plain", "" | "0.0.4") => Some((Self::Text, quality)),
            ("application/openmetrics-text", "" | "0.0.1" | "1.0.0") => Some((Self::OpenMetrics, quality)),
            _ => None,
        }
    }
}

struct Family<'a> {
    /// A counter's name is that of its samples.
    name: String,
    kind: &'a str,
    help: Option<&'a str>,
    samples: Vec<&'a str>,
}

/// Splits a page at its `TYPE` lines, and merges families of the same name. A counter makes a family of each name that
/// its samples have, with or without `_total`. Help texts are not escaped yet.
fn families(page: &str) -> Vec<Family<'_>> {
    let (mut families, mut indexes) = (Vec::<Family<'_>>::new(), HashMap::new());
    let (mut lines, mut next_help) = (page.lines().peekable(), None);
    while let Some(line) = lines.next() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            next_help = rest.split_once(' ').map(|(_, text)| text);
        }
        let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) else { continue };
        let samples = Vec::from_iter(std::iter::from_fn(|| lines.next_if(|line| !line.starts_with('#'))));
        let runs = if kind != "counter" {
            vec![(name.to_owned(), &samples[..])]
        } else if samples.is_empty() {
            vec![(format!("{}{COUNTER_SUFFIX}", name.trim_end_matches(COUNTER_SUFFIX)), &samples[..])]
        } else {
            let runs = samples.chunk_by(|a, b| sample_name(a) == sample_name(b));
            Vec::from_iter(runs.map(|run| (sample_name(run[0]).to_owned(), run)))
        };
        let help = next_help.take();
        for (name, run) in runs {
            let index = *indexes.entry(name.clone()).or_insert(families.len());
            match families.get_mut(index) {
                Some(earlier) => earlier.samples.extend_from_slice(run),
                None => families.push(Family { name, kind, help, samples: run.to_vec() }),
            }
        }
    }
    families
}

fn sample_name(line: &str) -> &str {
    line.split_once(['{', ' ']).map_or(line, |(name, _)| name)
}

impl Family<'_> {
    /// The name and type for OpenMetrics, where a counter's family name is its samples' without `_total`. A counter
    /// that has no such suffix, or whose family name is taken, becomes a gauge, so that its samples keep their name.
    fn open_metrics_type(&self, taken: &HashSet<&str>) -> (&str, &str) {
        if self.kind != "counter" {
            return (&self.name, self.kind);
        }
        match self.name.strip_suffix(COUNTER_SUFFIX) {
            Some(stem) if !taken.contains(stem) => (stem, self.kind),
            _ => (&self.name, "gauge"),
        }
    }
}

fn render(page: &str, format: Format) -> String {
    let families = families(page);
    let taken = HashSet::from_iter(families.iter().map(|family| family.name.as_str()));
    let mut out = String::with_capacity(page.len() + 2 * COUNTER_SUFFIX.len() * families.len());
    let mut labels = Vec::new();
    for family in &families {
        let (name, kind) = match format {
            Format::Text => (family.name.as_str(), family.kind),
            Format::OpenMetrics => family.open_metrics_type(&taken),
        };
        // Writing to a string cannot fail.
        if let Some(help) = family.help {
            let help = help.replace('\\', "\\\\");
            let help = if format == Format::OpenMetrics { help.replace('"', "\\\"") } else { help };
            let _ = writeln!(out, "# HELP {name} {help}");
        }
        let _ = writeln!(out, "# TYPE {name} {kind}");
        family.samples.iter().for_each(|sample| write_sample(&mut out, sample, &mut labels));
    }
    if format == Format::OpenMetrics {
        out.push_str("# EOF\n");
    }
    out
}

/// Writes a sample with its labels in the order of Prometheus's Go client: by name, then `le` or `quantile`.
fn write_sample<'a>(out: &mut String, sample: &'a str, labels: &mut Vec<(&'a str, &'a str)>) {
    labels.clear();
    let name = sample_name(sample);
    match split_labels(&sample[name.len()..], labels) {
        Some(value) if labels.len() > 1 => {
            labels.sort_by_key(|(name, _)| (matches!(*name, "le" | "quantile"), *name));
            out.push_str(name);
            for (index, (_, label)) in labels.iter().enumerate() {
                out.push(if index == 0 { '{' } else { ',' });
                out.push_str(label);
            }
            out.push_str(value);
        }
        _ => out.push_str(sample),
    }
    out.push('\n');
}

/// Collects the name and the whole text of each label in `{a="1",b="2"} 3`. Returns the text from the closing brace on.
fn split_labels<'a>(text: &'a str, labels: &mut Vec<(&'a str, &'a str)>) -> Option<&'a str> {
    let mut rest = text.strip_prefix('{')?;
    while !rest.starts_with('}') {
        let (name, value) = rest.split_once('=')?;
        let mut is_escaped = false;
        let is_closing = |byte| {
            let is_closing = byte == b'"' && !is_escaped;
            is_escaped = byte == b'\\' && !is_escaped;
            is_closing
        };
        let length = value.strip_prefix('"')?.bytes().position(is_closing)?;
        let (label, after) = rest.split_at(name.len() + "=\"\"".len() + length);
        labels.push((name, label));
        rest = after.strip_prefix(',').unwrap_or(after);
    }
    Some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_metrics_is_served_only_to_clients_that_prefer_it() {
        let prometheus = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,\
            application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        for (accept, format) in [
            ("", Format::Text),
            ("application/json, */*", Format::Text),
            ("application/vnd.google.protobuf;encoding=delimited;q=0.7,text/plain;version=0.0.4;q=0.3", Format::Text),
            ("text/plain, application/openmetrics-text", Format::Text),
            ("application/openmetrics-text;q=0.5, text/plain", Format::Text),
            ("application/openmetrics-text;q=0", Format::Text),
            ("application/openmetrics-text;q=high", Format::Text),
            ("application/openmetrics-text; version=2.0.0", Format::Text),
            ("application/openmetrics-text", Format::OpenMetrics),
            ("text/plain; q=0.1, Application/OpenMetrics-Text; version=\"1.0.0\"", Format::OpenMetrics),
            (prometheus, Format::OpenMetrics),
        ] {
            assert_eq!(Format::choose([accept].into_iter()), format, "{accept}");
        }
    }

    #[test]
    fn counters_get_the_family_name_of_each_format() {
        let page = "# HELP a_total A\n# TYPE a_total counter\na_total 1\n\
            # HELP b B\n# TYPE b counter\nb_total{x=\"#\"} 2\n# TYPE c counter\n# EOF\n";
        assert_eq!(
            render(page, Format::Text),
            "# HELP a_total A\n# TYPE a_total counter\na_total 1\n\
            # HELP b_total B\n# TYPE b_total counter\nb_total{x=\"#\"} 2\n# TYPE c_total counter\n"
        );
        assert_eq!(
            render(page, Format::OpenMetrics),
            "# HELP a A\n# TYPE a counter\na_total 1\n\
            # HELP b B\n# TYPE b counter\nb_total{x=\"#\"} 2\n# TYPE c counter\n# EOF\n"
        );
    }

    #[test]
    fn counters_that_open_metrics_cannot_name_keep_their_samples() {
        let page = "# TYPE a counter\na 1\n# TYPE b_total counter\nb_total 2\n# TYPE b gauge\nb 3\n";
        assert_eq!(render(page, Format::Text), page);
        assert_eq!(render(page, Format::OpenMetrics), page.replace("counter", "gauge") + "# EOF\n");
    }

    #[test]
    fn a_counter_with_two_names_makes_two_families() {
        let page = "# TYPE a counter\na_total{x=\"1\"} 1\na{x=\"1\"} 1\na_total{x=\"2\"} 2\na{x=\"2\"} 2\n";
        let expected = "# TYPE a_total counter\na_total{x=\"1\"} 1\na_total{x=\"2\"} 2\n\
            # TYPE a counter\na{x=\"1\"} 1\na{x=\"2\"} 2\n";
        assert_eq!(render(page, Format::Text), expected);
    }

    #[test]
    fn a_family_appears_once() {
        let page = "# TYPE a gauge\na{x=\"1\"} 1\n# TYPE b gauge\nb 2\n# TYPE a gauge\na{x=\"2\"} 3\n";
        assert_eq!(render(page, Format::Text), "# TYPE a gauge\na{x=\"1\"} 1\na{x=\"2\"} 3\n# TYPE b gauge\nb 2\n");
    }

    #[test]
    fn only_open_metrics_escapes_quotes_in_help() {
        let page = "# HELP a \"b\" \\\n# TYPE a gauge\n";
        assert!(render(page, Format::Text).starts_with(r#"# HELP a "b" \\"#));
        assert!(render(page, Format::OpenMetrics).starts_with(r#"# HELP a \"b\" \\"#));
    }

    #[test]
    fn labels_are_sorted_by_name() {
        for (sample, expected) in [
            (r#"a{z="1",b="2"} 3"#, r#"a{b="2",z="1"} 3"#),
            (r#"a_bucket{le="1",z="",b="é"} 3 17"#, r#"a_bucket{b="é",z="",le="1"} 3 17"#),
            (r#"a{z="\",b=} \\",c="\\\""} 3"#, r#"a{c="\\\"",z="\",b=} \\"} 3"#),
            (r#"a{z="1",b="unclosed} 3"#, r#"a{z="1",b="unclosed} 3"#),
            ("a{} 3", "a{} 3"),
        ] {
            let page = |sample| format!("# TYPE a gauge\n{sample}\n");
            assert_eq!(render(&page(sample), Format::Text), page(expected));
        }
    }
}

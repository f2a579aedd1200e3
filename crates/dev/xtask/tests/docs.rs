//! Checks the links in the manual, and the references to it from other files.

use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("readable").flatten().map(|entry| entry.path());
    let entries = entries.filter(|path| !path.ends_with("node_modules") && !path.ends_with("web/dist"));
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The text of a page without its code blocks.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).expect("readable").split("```").step_by(2).collect()
}

fn anchor_of(line: &str) -> Option<String> {
    let title = line.strip_prefix('#')?.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    Some(title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), ""))
}

fn anchors(page: &Path) -> Vec<String> {
    prose(page).lines().filter_map(anchor_of).collect()
}

/// The numbers of the list items between a heading and the next one.
fn step_numbers(page: &Path, anchor: &str) -> Vec<usize> {
    let text = prose(page);
    let rest = text.lines().skip_while(|line| anchor_of(line).as_deref() != Some(anchor)).skip(1);
    rest.take_while(|line| !line.starts_with('#')).filter_map(|line| line.split_once(". ")?.0.parse().ok()).collect()
}

#[test]
fn links_lead_to_existing_pages_and_headings() {
    let mut pages = files(&root().join("docs"));
    pages.retain(|page| page.extension().is_some_and(|extension| extension == "md"));
    pages.extend(["README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md"].map(|name| root().join(name)));
    let (mut checked, mut broken) = (0, Vec::new());
    for page in pages {
        let text = prose(&page);
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            if !target.exists() || !anchor.is_empty() && !anchors(&target).iter().any(|found| found == anchor) {
                broken.push(format!("{}: {link}", page.display()));
            }
            checked += 1;
        }
    }
    assert!(checked > 50 && broken.is_empty(), "{checked} links, broken: {broken:#?}");
}

#[test]
fn every_alert_links_to_a_heading_with_numbered_steps() {
    let rules = fs::read_to_string(root().join("deploy/prometheus/alerts.yaml")).expect("readable");
    let alerts = Vec::from_iter(rules.split("- alert: ").skip(1));
    assert!(alerts.len() > 10, "the alerts were found");
    let mut without_steps = Vec::new();
    for alert in alerts {
        let link = alert.lines().find_map(|line| line.trim().strip_prefix("runbook_url: file:///usr/share/doc/"));
        let (page, anchor) = link.and_then(|link| link.strip_prefix("coxswain/")?.split_once('#')).expect(alert);
        let numbers = step_numbers(&root().join("docs").join(page), anchor);
        if numbers.len() < 2 || !numbers.iter().copied().eq(1..=numbers.len()) {
            without_steps.push(format!("{}: {page}#{anchor}", alert.lines().next().unwrap_or_default()));
        }
    }
    assert!(without_steps.is_empty(), "{without_steps:#?}");
}

#[test]
fn sources_and_units_name_existing_pages() {
    let (mut checked, mut broken) = (0, Vec::new());
    for file in ["crates", "deploy", "hack", "tests"].iter().flat_map(|dir| files(&root().join(dir))) {
        let text = fs::read_to_string(&file).unwrap_or_default().replace("/usr/share/doc/coxswain/", " docs/");
        for (at, _) in text.match_indices("docs/").filter(|(at, _)| !text[..*at].ends_with('/')) {
            let page =
                text[at..].split(|c: char| !c.is_alphanumeric() && !"/.-".contains(c)).next().unwrap_or_default();
            let page = page.trim_end_matches('.');
            if page.ends_with(".md") && !root().join(page).exists() {
                broken.push(format!("{}: {page}", file.display()));
            }
            checked += 1;
        }
    }
    assert!(checked > 20 && broken.is_empty(), "{checked} references, broken: {broken:#?}");
}

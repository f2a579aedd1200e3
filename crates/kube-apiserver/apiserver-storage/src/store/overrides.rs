//! Parses `--etcd-servers-overrides`.

use std::str::FromStr;

/// The servers of the resources that are kept outside the main store.
///
/// The text form is a comma-separated list of `group/resource#url;url`. The last entry for a resource counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// The servers that store Events, of both API groups.
    pub events: Option<Vec<String>>,
    /// The servers that store Leases.
    pub leases: Option<Vec<String>>,
}

impl FromStr for Overrides {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut overrides = Self::default();
        for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
            let parts = entry.split_once('#').filter(|(name, urls)| name.contains('/') && !urls.contains('#'));
            let (resource, urls) =
                parts.ok_or_else(|| format!("{entry:?} must have the form group/resource#url;url"))?;
            let target = match resource {
                "/events" => &mut overrides.events,
                "coordination.k8s.io/leases" => &mut overrides.leases,
                _ => {
                    return Err(format!(
                        "cannot override {resource}: all resources except /events and coordination.k8s.io/leases must \
                         be in one etcd cluster"
                    ));
                }
            };
            *target = Some(servers(urls)?);
        }
        Ok(overrides)
    }
}

fn servers(urls: &str) -> Result<Vec<String>, String> {
    let uses_tls = |url: &str| match url.split_once("://").filter(|(_, address)| !address.is_empty()) {
        Some(("http" | "unix", _)) => Ok(false),
        Some(("https" | "unixs", _)) => Ok(true),
        _ => Err(format!("{url:?} must be an http://, https://, unix:// or unixs:// URL")),
    };
    let tls: Vec<bool> = urls.split(';').map(uses_tls).collect::<Result<_, _>>()?;
    if tls.contains(&true) && tls.contains(&false) {
        return Err(format!("{urls:?} must not mix servers with and without TLS"));
    }
    Ok(urls.split(';').map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    #[test]
    fn invalid_entries_are_explained() {
        for (text, expected) in [
            ("/events", "must have the form"),
            ("events#http://a", "must have the form"),
            ("/events#http://a#http://b", "must have the form"),
            ("/events#", "URL"),
            ("/events#http://a;", "URL"),
            ("/events#a:2379", "URL"),
            ("/events#http://a;https://b", "must not mix"),
            ("/pods#http://a", "cannot override /pods"),
        ] {
            let error = text.parse::<Overrides>().expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn the_last_entry_of_each_resource_counts() {
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..200 {
            let (mut text, mut expected) = (String::new(), Overrides::default());
            for _ in 0..rng.random_range(0..4) {
                let urls = Vec::from_iter(
                    (0..rng.random_range(1..4)).map(|_| format!("https://[::1]:{}", rng.random::<u16>())),
                );
                let (name, target) = if rng.random() {
                    ("/events", &mut expected.events)
                } else {
                    ("coordination.k8s.io/leases", &mut expected.leases)
                };
                text += &format!("{name}#{},", urls.join(";"));
                *target = Some(urls);
            }
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
    }
}

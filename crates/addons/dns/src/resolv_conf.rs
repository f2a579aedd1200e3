//! The name servers and search domains of a resolv.conf.

use std::net::IpAddr;

use hickory_proto::rr::Name;

/// The C library also ignores further name servers.
const MAX_NAME_SERVERS: usize = 3;

pub fn name_servers(text: &str) -> Vec<IpAddr> {
    let server = |line: &str| {
        let mut words = line.split_whitespace();
        (words.next() == Some("nameserver")).then(|| words.next()?.parse().ok())?
    };
    daemon::config::lines(text).filter_map(server).take(MAX_NAME_SERVERS).collect()
}

/// Returns the search domains. Only the last `search` line counts.
pub fn search_domains(text: &str) -> Vec<Name> {
    let last =
        daemon::config::lines(text).map(str::split_whitespace).rfind(|words| words.clone().next() == Some("search"));
    let names = last.into_iter().flatten().skip(1).filter_map(|word| Name::parse(word, Some(&Name::root())).ok());
    names.filter(|name| !name.is_root()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_name_servers_count() {
        let text = "# nameserver 1.1.1.1\nsearch a b\nnameserver 10.0.0.1\nnameserver\tfd00::1 # two\nnameserver x\n";
        let expected: Vec<IpAddr> = vec!["10.0.0.1".parse().expect("an IP"), "fd00::1".parse().expect("an IP")];
        assert_eq!(name_servers(text), expected);
    }

    #[test]
    fn the_last_search_line_counts() {
        let names = search_domains("search old\nsearch a.example . b.\n# search c\n");
        assert_eq!(Vec::from_iter(names.iter().map(Name::to_string)), ["a.example.", "b."]);
    }
}

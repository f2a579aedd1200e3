//! An in-memory nftables table that applies our transactions, and validates them at least as strictly as the kernel.

use std::collections::BTreeMap;

use proxyrules::SyncCommands;

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct NftTable {
    pub chains: BTreeMap<String, Vec<String>>,
    /// Values by key; a comment is put after the value.
    pub maps: BTreeMap<String, BTreeMap<String, String>>,
}

impl NftTable {
    pub fn of(sync: &SyncCommands) -> Self {
        let mut table = Self::default();
        table.write(sync);
        table
    }

    pub fn write(&mut self, sync: &SyncCommands) {
        for text in sync.prepare.iter().chain(&sync.restore) {
            text.replace("\n  ", " ").replace(",\n}", " }").lines().for_each(|command| self.execute(command));
            let rules = self.chains.values().flatten();
            for user in rules.chain(self.maps.values().flat_map(BTreeMap::values)) {
                let target = user.split(' ').skip_while(|word| !matches!(*word, "goto" | "jump")).nth(1);
                assert!(target.is_none_or(|chain| self.chains.contains_key(chain)), "{user} leads nowhere");
            }
        }
    }

    /// Returns the chains as `nft list chains` prints them.
    pub fn listing(&self) -> String {
        let chains: String = self.chains.keys().map(|chain| format!("\tchain {chain} {{\n\t}}\n")).collect();
        format!("table ip other {{\n\tchain foreign {{\n\t}}\n}}\ntable ip kube-proxy {{\n{chains}}}\n")
    }

    fn execute(&mut self, command: &str) {
        let (verb, object) = command.split_once(" kube-proxy").expect("only our table is touched");
        let (name, rest) = object.trim().split_once(' ').unwrap_or((object.trim(), ""));
        match verb.rsplit_once(' ').expect("a family").0 {
            "add table" => {}
            "delete table" => *self = Self::default(),
            "flush table" => self.chains.values_mut().for_each(Vec::clear),
            "add chain" => drop(self.chains.entry(name.to_owned()).or_default()),
            "flush chain" => self.chains.get_mut(name).expect(command).clear(),
            "delete chain" => drop(self.chains.remove(name).expect(command)),
            "add rule" => self.chains.get_mut(name).expect(command).push(rest.to_owned()),
            "add map" | "add set" => drop(self.maps.entry(name.to_owned()).or_default()),
            "flush map" | "flush set" => self.maps.get_mut(name).expect(command).clear(),
            "add element" => elements(rest).for_each(|element| self.add(name, element)),
            "delete element" => elements(rest).for_each(|key| {
                self.maps.get_mut(name).and_then(|map| map.remove(key)).expect(command);
            }),
            _ => panic!("unknown command {command}"),
        }
    }

    fn add(&mut self, map: &str, element: &str) {
        let (key, value) = element.split_once(" : ").unwrap_or((element, ""));
        let (key, comment) = key.split_once(" comment ").unwrap_or((key, ""));
        let value = format!("{value} {comment}").trim().to_owned();
        let old = self.maps.get_mut(map).expect("a map that exists").insert(key.to_owned(), value);
        assert!(old.is_none_or(|value| value.is_empty()), "{map} has {key} already");
    }
}

fn elements(list: &str) -> impl Iterator<Item = &str> {
    list.trim_matches(['{', '}']).split(',').map(str::trim)
}

//! One CIDR, or one for each IP family with the primary family first: `10.96.0.0/12,fd00:10:96::/112`.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Subnets(Vec<IpNet>);

impl Subnets {
    pub fn all(&self) -> &[IpNet] {
        &self.0
    }

    pub fn contains(&self, address: &IpAddr) -> bool {
        self.0.iter().any(|subnet| subnet.contains(address))
    }

    /// Returns whether each CIDR is IPv6.
    pub fn families(&self) -> Vec<bool> {
        self.0.iter().map(|subnet| subnet.addr().is_ipv6()).collect()
    }

    /// Returns the nth address of the first CIDR, where 0 is the network address.
    pub fn nth(&self, nth: u8) -> Option<IpAddr> {
        let address = match self.0[0].network() {
            IpAddr::V4(first) => IpAddr::V4(first.to_bits().checked_add(nth.into())?.into()),
            IpAddr::V6(first) => IpAddr::V6(first.to_bits().checked_add(nth.into())?.into()),
        };
        self.contains(&address).then_some(address)
    }
}

impl std::str::FromStr for Subnets {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let each = text
            .split(',')
            .map(|one| one.trim().parse().map_err(|_| format!("{one:?} is not a valid CIDR, such as 10.0.0.0/16")));
        let all = Self(each.collect::<Result<_, _>>()?);
        match all.families()[..] {
            [_] | [true, false] | [false, true] => Ok(all),
            _ => Err("expected one CIDR, or one of each IP family for dual-stack".to_owned()),
        }
    }
}

impl std::fmt::Display for Subnets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(ToString::to_string)).join(","))
    }
}

impl TryFrom<String> for Subnets {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Subnets> for String {
    fn from(subnets: Subnets) -> Self {
        subnets.to_string()
    }
}

//! `users`.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use host_setup::{files, rest, table};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::output::Output;
use crate::config::Host;
use crate::users::{self, Grant, User, parse_name};

#[derive(Debug, Subcommand)]
pub enum Users {
    /// Give a user a role, in place of an earlier one, and print a kubeconfig that expires
    Add(Add),
    /// List the users that were added or revoked
    List(Output),
    /// Reject all certificates of a user, close their connections, and delete the bindings that `add` created
    Revoke {
        /// User name, which is the common name (CN) of the certificates
        #[arg(value_parser = parse_name)]
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct Add {
    /// User name
    #[arg(value_parser = parse_name)]
    name: String,
    /// ClusterRole to grant, such as view, edit or admin
    #[arg(long)]
    role: String,
    /// Namespaces in which the role applies; the first is the kubeconfig's default
    #[arg(long, short, value_delimiter = ',', value_parser = namespace, required_unless_present = "all_namespaces")]
    namespace: Vec<String>,
    /// Grant the role in the whole cluster
    #[arg(long, short = 'A', conflicts_with = "namespace")]
    all_namespaces: bool,
    /// Validity period of the client certificate
    #[arg(long, default_value = "2160h", value_parser = super::duration)]
    validity_period: SignedDuration,
    /// Write the kubeconfig to this file, which only its owner can read
    #[arg(long)]
    file: Option<PathBuf>,
}

fn namespace(text: &str) -> Result<String, &'static str> {
    let is_valid = api::names::dns_1123_label(text).is_empty();
    is_valid.then(|| text.to_owned()).ok_or("a namespace must be a lowercase RFC 1123 label")
}

impl Users {
    pub fn run(self) -> anyhow::Result<()> {
        let host = Host::control_plane()?;
        match self {
            Self::Add(add) => add.run(&host)?,
            Self::List(output) => {
                let all = users::list(&host.api()?)?;
                let head = ["NAME", "ROLE", "NAMESPACES", "EXPIRES", "REVOKED"];
                output.print(&[json!({"users": all})], || table::render(head, all.iter().map(row)));
            }
            Self::Revoke { name } => {
                users::revoke(&host, &name)?;
                println!("The API servers now reject all certificates that were issued to {name}.");
            }
        }
        Ok(())
    }
}

impl Add {
    fn run(self, host: &Host) -> anyhow::Result<()> {
        anyhow::ensure!(self.all_namespaces == self.namespace.is_empty(), "set either --namespace or --all-namespaces");
        let grant = Grant { role: &self.role, namespaces: &self.namespace };
        users::add(host, &self.name, &grant, self.validity_period, |kubeconfig| {
            let Some(file) = &self.file else { return Ok(std::io::stdout().write_all(kubeconfig.as_bytes())?) };
            let is_replaceable = files::read(file)?.is_none_or(|old| old.is_empty() || has_only_user(&old, &self.name));
            anyhow::ensure!(is_replaceable, "{} exists, and is not a kubeconfig of only this user", file.display());
            files::write(file, kubeconfig, files::PRIVATE)
        })
    }
}

fn has_only_user(kubeconfig: &str, name: &str) -> bool {
    let config: Value = daemon::config::yaml(kubeconfig).unwrap_or_default();
    rest::each(&config["users"]).map(|user| user["name"].as_str()).eq([Some(name)])
}

fn row(user: &User) -> [String; 5] {
    let joined = |all: &BTreeSet<String>| Vec::from_iter(all.iter().map(String::as_str)).join(",");
    let time = |time: Option<Timestamp>| time.map(|time| format!("{time:.0}")).unwrap_or_default();
    [
        user.name.escape_debug().to_string(),
        joined(&user.roles),
        joined(&user.namespaces),
        time(user.expires),
        time(user.revoked),
    ]
    .map(|cell| if cell.is_empty() { "<none>".to_owned() } else { cell })
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_users_own_kubeconfig_is_replaced() {
        let files = ["users: [{name: ann}]", "users: [{name: ann}, {name: bob}]", "users: [{name: bob}]", "notes"];
        assert_eq!(files.map(|text| super::has_only_user(text, "ann")), [true, false, false, false]);
    }
}

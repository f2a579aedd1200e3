//! `token`.

use std::path::PathBuf;

use anyhow::ensure;
use base64::Engine as _;
use clap::{Args, Subcommand};
use host_setup::rest::{Api, SECRETS};
use host_setup::table;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::output::{self, Output};
use super::{duration, set};
use crate::cluster_state::ClusterState;
use crate::config::{BootstrapToken, ConfigCommand, Host};
use crate::token::{Token, ValidatedToken};

const ADMIN_KUBECONFIG: &str = "/etc/kubernetes/admin.conf";

/// Returns the first path of a list such as `KUBECONFIG`.
fn first_file(list: &str) -> Result<PathBuf, std::convert::Infallible> {
    Ok(list.split(':').find(|path| !path.is_empty()).unwrap_or(ADMIN_KUBECONFIG).into())
}

#[derive(Debug, Args)]
pub struct Tokens {
    /// Kubeconfig file used to connect to the API server
    #[arg(long, global = true, env = "KUBECONFIG", default_value = ADMIN_KUBECONFIG, value_parser = first_file)]
    kubeconfig: PathBuf,
    /// Print the result without creating or deleting any token
    #[arg(long, global = true)]
    dry_run: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a bootstrap token that nodes can use to join the cluster
    Create(Create),
    /// List the cluster's bootstrap tokens
    List(Output),
    /// Delete bootstrap tokens
    Delete {
        /// Tokens to delete, each as the full token or its ID (the part before the dot)
        #[arg(required = true)]
        tokens: Vec<String>,
    },
    /// Generate and print a bootstrap token without creating it in the cluster
    Generate,
}

#[derive(Debug, Args)]
struct Create {
    /// Bootstrap token to create, in the form abcdef.0123456789abcdef [default: randomly generated]
    token: Option<Token>,
    /// InitConfiguration file that lists the tokens to create in bootstrapTokens
    #[arg(long)]
    config: Option<PathBuf>,
    /// Lifetime of the bootstrap token; 0 means that it never expires [default: 24h]
    #[arg(long, value_parser = duration)]
    ttl: Option<SignedDuration>,
    /// Human-readable description of what the token is for
    #[arg(long)]
    description: Option<String>,
    /// Extra groups that the token authenticates as, each of the form system:bootstrappers:NAME [default:
    /// system:bootstrappers:kubeadm:default-node-token]
    #[arg(long, value_delimiter = ',')]
    groups: Option<Vec<String>>,
    /// Allowed uses of the token [default: signing,authentication]
    #[arg(long, value_delimiter = ',')]
    usages: Option<Vec<String>>,
    /// Print the full `kubeadm join` command instead of only the token
    #[arg(long)]
    print_join_command: bool,
    /// Print the join command for a control-plane node, with this certificate key
    #[arg(long, requires = "print_join_command")]
    certificate_key: Option<String>,
}

impl Tokens {
    pub fn run(self) -> anyhow::Result<()> {
        let api = || Api::from_file(&self.kubeconfig);
        match &self.command {
            Command::Generate => println!("{}", Token::generate().text()),
            Command::List(output) => list(&api()?, output)?,
            Command::Create(create) => self.create(create)?,
            Command::Delete { tokens } if self.dry_run => println!("[dry-run] would delete {} tokens", tokens.len()),
            Command::Delete { tokens } => {
                for id in tokens.iter().filter_map(|token| token.split('.').next()) {
                    let is_id = id.bytes().all(|c| c.is_ascii_alphanumeric());
                    ensure!(
                        is_id && api()?.delete(&format!("{SECRETS}/bootstrap-token-{id}"))?,
                        "bootstrap token {id:?} not found"
                    );
                    println!("bootstrap token {id:?} deleted");
                }
            }
        }
        Ok(())
    }

    fn create(&self, spec: &Create) -> anyhow::Result<()> {
        let (grants, api) = (spec.validated_tokens()?, Api::from_file(&self.kubeconfig)?);
        let mut output = grants[0].token.text();
        if spec.print_join_command {
            let server = client::kubeconfig::read(&self.kubeconfig)?.server;
            let endpoint = server.authority().map(ToString::to_string).unwrap_or_default();
            output =
                grants[0].token.join_command(&endpoint, &ClusterState::fetch(&api)?.bundle) + &fleet::join_flag(&api);
            output.extend(spec.certificate_key.iter().map(|key| format!(" --control-plane --certificate-key {key}")));
        }
        let path = format!("{SECRETS}{}", if self.dry_run { "?dryRun=All" } else { "" });
        grants.iter().try_for_each(|grant| api.post(&path, &grant.secret()).map(drop))?;
        println!("{output}");
        Ok(())
    }
}

impl Create {
    /// Returns at least one token. The flags apply to the first.
    fn validated_tokens(&self) -> anyhow::Result<Vec<ValidatedToken>> {
        let mut all = Host::default().load_config_file(self.config.as_deref(), ConfigCommand::Init)?.bootstrap_tokens;
        all.resize_with(all.len().max(1), Default::default);
        set(&mut all[0].token, &self.token.as_ref().map(|token| Some(token.text())));
        set(&mut all[0].ttl, &self.ttl);
        set(&mut all[0].description, &self.description);
        set(&mut all[0].usages, &self.usages);
        set(&mut all[0].groups, &self.groups.clone().map(Some));
        all.iter().map(|spec| ValidatedToken::new(spec, Timestamp::now())).collect()
    }
}

fn token_from_secret(secret: &Value) -> BootstrapToken {
    let text = |key: &str| {
        String::from_utf8(base64::prelude::BASE64_STANDARD.decode(secret["data"][key].as_str()?).ok()?).ok()
    };
    let is_for = |usage: &String| text(&format!("usage-bootstrap-{usage}")).is_some_and(|value| value == "true");
    BootstrapToken {
        token: text("token-id").zip(text("token-secret")).map(|(id, secret)| format!("{id}.{secret}")),
        description: text("description").unwrap_or_default(),
        expires: text("expiration").and_then(|end| end.parse().ok()),
        usages: ["authentication", "signing"].map(str::to_owned).into_iter().filter(is_for).collect(),
        groups: text("auth-extra-groups").map(|all| all.split(',').map(str::to_owned).collect()),
        ..Default::default()
    }
}

fn list(api: &Api, output: &Output) -> anyhow::Result<()> {
    let all: Vec<_> = api
        .list(&format!("{SECRETS}?fieldSelector=type%3Dbootstrap.kubernetes.io/token"))?
        .iter()
        .map(token_from_secret)
        .collect();
    let object = |one: &BootstrapToken| {
        json!({"apiVersion": output::API_VERSION, "kind": "BootstrapToken", "token": one.token, "description": one.description,
            "expires": one.expires, "usages": one.usages, "groups": one.groups})
    };
    let row = |one: BootstrapToken| {
        let left =
            one.expires.map_or("<forever>".into(), |end| output::remaining_time(end.duration_since(Timestamp::now())));
        let end = one.expires.map_or("<never>".into(), |end| end.to_string());
        [
            one.token.unwrap_or_default(),
            left,
            end,
            one.usages.join(","),
            one.description,
            one.groups.unwrap_or_default().join(","),
        ]
        .map(|cell| if cell.is_empty() { "<none>".to_owned() } else { cell })
    };
    let head = ["TOKEN", "TTL", "EXPIRES", "USAGES", "DESCRIPTION", "EXTRA GROUPS"];
    output.print(&Vec::from_iter(all.iter().map(object)), || table::render(head, all.iter().cloned().map(row)));
    Ok(())
}

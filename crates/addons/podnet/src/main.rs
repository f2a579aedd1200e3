use daemon::flags::BooleanArg as _;
use podnet::config::{Config, Flags, Mode};

/// Sets up pod networking on this node: CNI configuration, routes, masquerading and NetworkPolicy enforcement
#[derive(clap::Parser)]
#[command(name = "kube-podnet", version = daemon::build_info::version(), args_override_self = true)]
struct Arguments {
    /// How pod traffic reaches other nodes: `vxlan`; `wireguard`, which encrypts it; or `direct`, which uses VXLAN only
    /// between subnets and fails under a cloud's source/destination check. Must be the same on all nodes
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    mode: Mode,
    /// Only announce the IPs of `--load-balancer-addresses`, and leave the pod network and NetworkPolicy to another CNI
    /// plugin
    #[arg(long, default_value_t = false, boolean())]
    load_balancer_only: bool,
    /// With --cleanup, remove only the interface, routes and routing rules of the `wireguard` mode
    #[arg(long, default_value_t = false, boolean(), requires = "cleanup", conflicts_with = "load_balancer_only")]
    wireguard_only: bool,
    /// In `wireguard` mode, only make --cluster-cidr unreachable outside the tunnel, then exit. Run this before the
    /// host's network starts
    #[arg(long, default_value_t = false, boolean(), conflicts_with = "cleanup")]
    block_only: bool,
    #[command(flatten)]
    flags: Flags,
}

fn main() -> anyhow::Result<()> {
    let Arguments { mode, load_balancer_only, wireguard_only, block_only, flags } = daemon::empty_flags::parse();
    daemon::telemetry::init(&flags.log);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        if flags.cleanup && load_balancer_only {
            return podnet::cleanup::remove_load_balancer_addresses(&flags).await;
        }
        if flags.cleanup && wireguard_only {
            return podnet::cleanup::remove_wireguard().await;
        }
        if flags.cleanup {
            return podnet::cleanup::run(&flags).await;
        }
        let config = Config::load(flags)?;
        if block_only {
            return podnet::run::block_unencrypted(&config, mode).await;
        }
        let token = daemon::shutdown::token()?;
        if load_balancer_only {
            return podnet::run::run_load_balancer_only(config, token).await;
        }
        let outcome = podnet::run::run_with_mode(config, mode, token).await;
        client::recorder::flush().await;
        outcome
    })
}

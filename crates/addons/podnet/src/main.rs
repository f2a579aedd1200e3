use podnet::config::{Config, Flags};

fn main() -> anyhow::Result<()> {
    let flags: Flags = daemon::empty_flags::parse();
    let Flags { load_balancer_only, wireguard_only, block_only, .. } = flags;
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
            return podnet::run::block_unencrypted(&config).await;
        }
        let token = daemon::shutdown::token()?;
        if load_balancer_only {
            return podnet::run::run_load_balancer_only(config, token).await;
        }
        let outcome = Box::pin(podnet::run::run(config, token)).await;
        client::recorder::flush().await;
        outcome
    })
}

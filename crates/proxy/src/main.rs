use anyhow::Context;
use clap::Parser;
use proxy::config::{Config, Flags};

fn main() -> anyhow::Result<()> {
    let flags = Flags::parse();
    daemon::telemetry::init(&flags.log);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        if flags.cleanup {
            return proxy::cleanup::run().await;
        }
        let config = Config::load(&flags).context("invalid configuration")?;
        if let Some(score) = config.oom_score_adj
            && let Err(error) = std::fs::write("/proc/self/oom_score_adj", score.to_string())
        {
            tracing::warn!(%error, score, "failed to set oom_score_adj of kube-proxy");
        }
        let token = daemon::shutdown::token()?;
        proxy::run::run(config, token).await
    })
}

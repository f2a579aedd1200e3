use anyhow::Context;
use daemon::flags::WithValidateOnly;
use proxy::config::Config;
use proxy::flags::Flags;

fn main() -> anyhow::Result<()> {
    daemon::heap::configure();
    let WithValidateOnly::<Flags> { line: flags, validate_only, .. } = daemon::empty_flags::parse_overrides();
    daemon::telemetry::init(&flags.log);
    daemon::emulation::set_reported_version(flags.emulation.version());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        if flags.cleanup && !validate_only {
            return proxy::cleanup::run().await;
        }
        let config = Config::load(&flags).context("invalid configuration")?;
        if validate_only {
            return Ok(());
        }
        if let Some(score) = config.oom_score_adj
            && let Err(error) = std::fs::write("/proc/self/oom_score_adj", score.to_string())
        {
            tracing::warn!(%error, score, "failed to set oom_score_adj of kube-proxy");
        }
        let token = daemon::shutdown::token()?;
        proxy::run::run(config, token).await
    })
}

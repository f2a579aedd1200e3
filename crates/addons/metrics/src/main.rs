//! `kube-metrics`: the CPU and memory usage of nodes and pods, for `kubectl top` and autoscalers.

use metrics::flags::Flags;

fn main() -> anyhow::Result<()> {
    let flags: Flags = daemon::empty_flags::parse();
    daemon::telemetry::init(&flags.log);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async { metrics::run(flags, daemon::shutdown::token()?).await })
}

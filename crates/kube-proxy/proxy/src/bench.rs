//! `hack/bench proxy`: measures the time and bytes of kube-proxy's first sync and of single changes, and prints one
//! line of JSON for each.
//!
//! Each mode and size runs in its own network namespace, which ends with its thread. A sync's time is split into
//! rendering and the command that loads the rules into the kernel. It requires root.
//!
//! The times exclude the watch, reading the existing rules, conntrack cleanup and `minSyncPeriod`.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Parser;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use nix::sched::{CloneFlags, unshare};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use proxy::kernel::KernelRules;
use proxyrules::{Config, Family, LocalDetector, Mode, Model, ObservedChains, SyncCommands};
use serde_json::{Value, json};

/// The number of nodes that the endpoints are spread over. With 10,000 Services, this node has about a hundred, like a
/// real one.
const NODES: u32 = 300;

/// Measures kube-proxy's rule sync latency
#[derive(Debug, Parser)]
struct Flags {
    /// Comma-separated numbers of Services to measure
    #[arg(long, value_delimiter = ',', default_value = "100,1000,10000", value_parser = clap::value_parser!(u32).range(1..65_536))]
    services: Vec<u32>,
    /// Comma-separated proxy modes to measure
    #[arg(long, value_delimiter = ',', default_value = "iptables,nftables", value_parser = ["iptables", "nftables"])]
    modes: Vec<String>,
    /// Number of endpoints per Service
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..64))]
    endpoints: u32,
    /// Number of repetitions of each kind of change; the median is reported
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
    changes: u32,
    /// Timeout in seconds for each combination of mode and Service count
    #[arg(long, default_value_t = 60)]
    seconds: u64,
}

struct Sample {
    render: Duration,
    /// The time until the rules are in effect.
    kernel: Duration,
    /// The time until the commands have exited.
    exit: Duration,
    /// The CPU time of the commands, which depends less on other load on the machine.
    kernel_cpu: Duration,
    bytes: usize,
}

fn main() -> anyhow::Result<()> {
    let flags = Flags::parse();
    for mode in Mode::ALL.into_iter().filter(|mode| flags.modes.iter().any(|name| name == mode.as_str())) {
        for &services in &flags.services {
            let run = BenchmarkRun { flags: &flags, kernel: KernelRules { mode, family: Family::V4 }, services };
            std::thread::scope(|scope| scope.spawn(|| run.in_namespace()).join()).expect("a run does not panic")?;
        }
    }
    Ok(())
}

struct BenchmarkRun<'a> {
    flags: &'a Flags,
    kernel: KernelRules,
    services: u32,
}

impl BenchmarkRun<'_> {
    fn in_namespace(&self) -> anyhow::Result<()> {
        unshare(CloneFlags::CLONE_NEWNET).context("failed to create a network namespace")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let limit = Duration::from_secs(self.flags.seconds);
        runtime.block_on(async { tokio::time::timeout(limit, self.measure()).await }).unwrap_or_else(|_| {
            self.print(json!({"gave_up_after_s": self.flags.seconds}));
            Ok(())
        })
    }

    async fn measure(&self) -> anyhow::Result<()> {
        let mut model = Model::new(self.config());
        let endpoints = self.flags.endpoints;
        for number in 0..self.services {
            model.apply_service(&service(number));
            model.apply_slice(&slice(number, endpoints));
        }
        self.report("first", vec![self.sample(|| model.full_sync(&ObservedChains::default())).await?]);
        let mut samples = Vec::new();
        for change in 0..self.flags.changes {
            model.apply_slice(&slice(change % self.services, endpoints + 1 - change / self.services % 2));
            samples.push(self.sample(|| model.sync()).await?);
        }
        self.report("endpoint", std::mem::take(&mut samples));
        for number in self.services..self.services + self.flags.changes {
            model.apply_service(&service(number));
            model.apply_slice(&slice(number, endpoints));
            samples.push(self.sample(|| model.sync()).await?);
        }
        self.report("service", samples);
        let observed = self.kernel.read_existing().await?;
        self.report("full", vec![self.sample(|| model.full_sync(&observed)).await?]);
        Ok(())
    }

    fn config(&self) -> Config {
        let mut config = Config::new(self.kernel.family, "node-0");
        config.mode = self.kernel.mode;
        config.local_detector = LocalDetector::Cidr("10.128.0.0/9".parse().expect("a network"));
        config
    }

    async fn sample(&self, render: impl FnOnce() -> SyncCommands) -> anyhow::Result<Sample> {
        let (started, cpu) = (Instant::now(), cpu_of_commands()?);
        let sync = render();
        let render = started.elapsed();
        self.kernel.write(&sync).await?;
        let kernel = started.elapsed() - render;
        while waitid(Id::All, WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT).is_ok() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let bytes = sync.prepare.iter().chain(&sync.restore).map(String::len).sum();
        Ok(Sample { render, kernel, exit: started.elapsed() - render, kernel_cpu: cpu_of_commands()? - cpu, bytes })
    }

    fn report(&self, sync: &str, mut samples: Vec<Sample>) {
        let ms = |time: Duration| (time.as_secs_f64() * 1e5).round() / 100.0;
        samples.sort_by_key(|sample| sample.render + sample.kernel);
        let (median, worst) = (&samples[samples.len() / 2], &samples[samples.len() - 1]);
        self.print(json!({
            "sync": sync,
            "bytes": median.bytes,
            "render_ms": ms(median.render),
            "kernel_ms": ms(median.kernel),
            "until_exit_ms": ms(median.exit),
            "kernel_cpu_ms": ms(median.kernel_cpu),
            "total_ms": ms(median.render + median.kernel),
            "worst_total_ms": ms(worst.render + worst.kernel),
        }));
    }

    fn print(&self, mut line: Value) {
        line["mode"] = self.kernel.mode.as_str().into();
        line["services"] = self.services.into();
        line["optimized"] = (!cfg!(debug_assertions)).into();
        println!("{line}");
    }
}

fn cpu_of_commands() -> anyhow::Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    Ok(Duration::from_micros((usage.user_time() + usage.system_time()).num_microseconds().unsigned_abs()))
}

fn service(number: u32) -> Service {
    let ip = Ipv4Addr::from_bits(Ipv4Addr::new(10, 96, 0, 1).to_bits() + number);
    let spec = json!({"clusterIP": ip, "ports": [{"name": "http", "port": 80}]});
    let object = json!({"metadata": {"namespace": "bench", "name": format!("service-{number}")}, "spec": spec});
    serde_json::from_value(object).expect("a Service")
}

fn slice(number: u32, endpoints: u32) -> EndpointSlice {
    let name = format!("service-{number}");
    let ip = |endpoint| Ipv4Addr::from_bits(Ipv4Addr::new(10, 128, 0, 1).to_bits() + number * 64 + endpoint);
    let node = |endpoint| format!("node-{}", (number * endpoints + endpoint) % NODES);
    let endpoint = |endpoint| json!({"addresses": [ip(endpoint)], "nodeName": node(endpoint)});
    let object = json!({
        "addressType": "IPv4",
        "metadata": {"namespace": "bench", "name": name, "labels": {"kubernetes.io/service-name": name}},
        "endpoints": (0..endpoints).map(endpoint).collect::<Vec<_>>(),
        "ports": [{"name": "http", "port": 8080}],
    });
    serde_json::from_value(object).expect("an EndpointSlice")
}

//! Structured logs, on stderr unless asked otherwise.

mod rate_limit;

use clap::{Args, ValueEnum};
use parking_lot::Mutex;
use tracing_subscriber::fmt::writer::{BoxMakeWriter, MakeWriterExt as _};
use tracing_subscriber::{EnvFilter, fmt, layer::SubscriberExt, util::SubscriberInitExt};

use self::rate_limit::Limited;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

/// Flags that set how much is logged and how. `RUST_LOG` wins over `-v`.
#[derive(Clone, Debug, Default, Args)]
pub struct LogArgs {
    /// Log verbosity: 0 for info, 2 for debug, 4 for debug including libraries, 6 or higher for trace. RUST_LOG
    /// overrides this flag
    #[arg(short = 'v', long = "v", default_value_t = 0, value_name = "LEVEL")]
    pub verbosity: u8,
    /// Log output format
    #[arg(long, value_enum, default_value_t)]
    pub logging_format: LogFormat,
}

/// Where logs go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Output {
    #[default]
    Stderr,
    Stdout,
    Both,
}

impl Output {
    fn writer(self) -> BoxMakeWriter {
        match self {
            Output::Stderr => BoxMakeWriter::new(std::io::stderr),
            Output::Stdout => BoxMakeWriter::new(std::io::stdout),
            Output::Both => BoxMakeWriter::new(std::io::stderr.and(std::io::stdout)),
        }
    }
}

/// Returns the log filter. Targets match by prefix, so a directive for `kube` would also silence the kubelet.
fn filter(verbosity: u8) -> &'static str {
    match verbosity {
        0 | 1 => "info,raft=warn,hyper=warn,h2=warn,kube_client=warn,kube_runtime=warn,hickory_server=warn",
        2 | 3 => {
            "debug,raft=info,hyper=info,h2=info,hyper_util=info,rustls=info,tower=info,kube_client=info,kube_runtime=info"
        }
        4 | 5 => "debug",
        _ => "trace",
    }
}

/// Installs the subscriber; a second call in one process (tests) leaves the first in place.
pub fn init(args: &LogArgs) {
    init_to(args, "info", Output::default());
}

/// Like [`init`], with etcd's log level and output settings. A nonzero `-v` overrides `level`.
pub fn init_to(args: &LogArgs, level: &str, output: Output) {
    let directives = match (args.verbosity, level) {
        (0, "debug") => filter(2),
        (0, "warn" | "off") => level,
        (0, "error" | "panic" | "fatal") => "error",
        (verbosity, _) => filter(verbosity),
    };
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(directives));
    let registry = tracing_subscriber::registry().with(filter);
    let (format, layer) = (args.logging_format, fmt::layer().with_writer(output.writer()).with_ansi(false));
    let installed = match format {
        LogFormat::Text => registry.with(layer.map_event_format(|inner| Limited::new(inner, format))).try_init(),
        LogFormat::Json => registry.with(layer.json().map_event_format(|inner| Limited::new(inner, format))).try_init(),
    };
    if installed.is_err() {
        tracing::debug!("a tracing subscriber is already installed");
    }
    let mut warnings = WARNINGS.lock();
    if !std::mem::replace(&mut warnings.is_logging, true) {
        warnings.issued.iter().for_each(|message| tracing::warn!("{message}"));
    }
}

struct Warnings {
    issued: Vec<String>,
    is_logging: bool,
}

static WARNINGS: Mutex<Warnings> = Mutex::new(Warnings { issued: Vec::new(), is_logging: false });

/// Logs a warning about a flag or configuration field once. Warnings issued before [`init`] are logged by it.
pub fn warn_once(message: String) {
    let mut warnings = WARNINGS.lock();
    if !warnings.issued.contains(&message) {
        if warnings.is_logging {
            tracing::warn!("{message}");
        }
        warnings.issued.push(message);
    }
}

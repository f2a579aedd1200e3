//! etcd's flags that kube-store does not implement. They are accepted only with values that have no effect.

use std::ffi::OsString;

use anyhow::{Result, bail, ensure};
use daemon::telemetry::Output;
use gosyntax::{FALSE as NO, TRUE as YES};

use super::environment::PREFIX;
use super::{Settings, split_commas};

const LOGGERS: [&str; 2] = ["zap", "capnslog"];
const EMPTY_ONLY: &[&str] = &[""];
const ANY_VALUE: &[&str] = &[];
/// Each unsupported flag, with the values that are accepted and ignored. An empty list accepts any value.
const UNSUPPORTED: [(&str, &[&str]); 44] = [
    ("auto-tls", NO),
    ("backend-batch-interval", ANY_VALUE),
    ("backend-batch-limit", ANY_VALUE),
    ("client-cert-allowed-hostname", EMPTY_ONLY),
    ("cors", &["", "*"]),
    ("discovery", EMPTY_ONLY),
    ("discovery-fallback", ANY_VALUE),
    ("discovery-proxy", EMPTY_ONLY),
    ("discovery-srv", EMPTY_ONLY),
    ("discovery-srv-name", EMPTY_ONLY),
    ("enable-grpc-gateway", NO),
    ("enable-log-rotation", NO),
    ("experimental-backend-bbolt-freelist-type", ANY_VALUE),
    ("experimental-bootstrap-defrag-threshold-megabytes", &["0"]),
    ("experimental-compaction-batch-limit", ANY_VALUE),
    ("experimental-corrupt-check-time", &["0", "0s"]),
    ("experimental-downgrade-check-time", ANY_VALUE),
    ("experimental-enable-distributed-tracing", NO),
    ("experimental-enable-lease-checkpoint", NO),
    ("experimental-enable-v2v3", EMPTY_ONLY),
    ("experimental-memory-mlock", NO),
    ("experimental-txn-mode-write-with-shared-buffer", ANY_VALUE),
    ("experimental-warning-apply-duration", ANY_VALUE),
    ("experimental-warning-unary-request-duration", ANY_VALUE),
    ("grpc-keepalive-min-time", &["5s", "5000000000"]),
    ("host-whitelist", &["", "*"]),
    ("initial-election-tick-advance", YES),
    ("log-package-levels", EMPTY_ONLY),
    ("log-rotation-config-json", ANY_VALUE),
    ("metrics", &["basic"]),
    ("peer-auto-tls", NO),
    ("peer-cert-allowed-hostname", EMPTY_ONLY),
    ("proxy", &["off", "false"]),
    ("proxy-dial-timeout", ANY_VALUE),
    ("proxy-failure-wait", ANY_VALUE),
    ("proxy-read-timeout", ANY_VALUE),
    ("proxy-refresh-interval", ANY_VALUE),
    ("proxy-write-timeout", ANY_VALUE),
    ("self-signed-cert-validity", ANY_VALUE),
    ("socket-reuse-address", NO),
    ("socket-reuse-port", NO),
    ("unsafe-no-fsync", NO),
    ("v2-deprecation", ANY_VALUE),
    ("warning-unary-request-duration", ANY_VALUE),
];
pub(super) fn is_known(name: &str) -> bool {
    UNSUPPORTED.iter().any(|(flag, _)| *flag == name)
}

pub(super) fn is_ignorable(name: &str, value: &str) -> bool {
    let known = UNSUPPORTED.iter().find(|(flag, _)| *flag == name);
    known.is_some_and(|(_, values)| values.is_empty() || values.contains(&value))
}

/// Removes the unsupported flags that have an accepted value from a command line.
pub(super) fn strip_ignorable_flags(line: Vec<OsString>) -> Vec<OsString> {
    let mut kept = Vec::with_capacity(line.len());
    let mut words = line.into_iter().peekable();
    while let Some(word) = words.next() {
        let flag = word.to_str().and_then(|word| word.strip_prefix("--").or_else(|| word.strip_prefix('-')));
        let is_ignored = match flag.map(|flag| flag.split_once('=').ok_or(flag)) {
            Some(Ok((name, value))) => is_ignorable(name, value),
            Some(Err(name)) => {
                let given = words.next_if(|value| value.to_str().is_some_and(|value| is_ignorable(name, value)));
                // A boolean flag without a value means true.
                given.is_some() || UNSUPPORTED.contains(&(name, YES))
            }
            None => false,
        };
        if !is_ignored {
            kept.push(word);
        }
    }
    kept
}

/// Fails if an environment variable requests an unsupported etcd feature. Ignoring it could change who may connect, or
/// which cluster the member joins.
pub fn check_environment(variable: impl Fn(&str) -> Option<OsString>) -> Result<()> {
    for (flag, _) in UNSUPPORTED {
        let name = env_variable_name(flag);
        let value = variable(&name).unwrap_or_default();
        let value = value.to_string_lossy();
        ensure!(
            value.is_empty() || is_ignorable(flag, &value),
            "{name}={value}: etcd's --{flag} is not supported; unset the variable"
        );
    }
    Ok(())
}

pub(super) fn is_unsupported_variable(name: &str) -> bool {
    UNSUPPORTED.iter().any(|(flag, _)| env_variable_name(flag) == name)
}

pub(super) fn env_variable_name(flag: &str) -> String {
    format!("{PREFIX}{}", flag.to_uppercase().replace('-', "_"))
}

impl Settings {
    pub(super) fn check_unsupported(&self) -> Result<()> {
        let Settings { logger, enable_v2, enable_pprof, .. } = self;
        ensure!(LOGGERS.contains(&logger.as_str()), "--logger={logger} must be one of {}", LOGGERS.join(", "));
        ensure!(!enable_v2, "--enable-v2=true: the etcd v2 API is not supported");
        ensure!(!enable_pprof, "--enable-pprof=true: Go pprof profiling is not supported");
        Ok(())
    }

    pub(super) fn log_output(&self) -> Result<Output> {
        let (mut stdout, mut stderr) = (false, false);
        for output in split_commas(&self.log_outputs) {
            match output {
                "stdout" | "/dev/stdout" => stdout = true,
                "stderr" | "/dev/stderr" | "default" => stderr = true,
                other => bail!(
                    "--log-outputs={other} must be one of default, stderr, stdout; to log to a file, redirect the \
                     output"
                ),
            }
        }
        Ok(match (stdout, stderr) {
            (true, true) => Output::Both,
            (true, false) => Output::Stdout,
            (false, _) => Output::Stderr,
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use super::*;
    use crate::config::environment::flag_names;
    use crate::config::{Config, Flags, with_environment};

    fn said(flags: &[&str]) -> Result<Config, String> {
        let line = ["kube-store", "--data-dir", "d"].iter().chain(flags).map(OsString::from);
        let (line, _) = with_environment(line, |_| None);
        let validated = Flags::try_parse_from(line).map_err(|e| e.to_string())?.validate();
        validated.map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn unsupported_flags_are_accepted_with_harmless_values() {
        let taken: [&[&str]; 17] = [
            &["--logger=zap"],
            &["--log-outputs=stderr"],
            &["--log-outputs=default,stderr"],
            &["--log-outputs="],
            &["--max-snapshots=0"],
            &["--max-wals=10"],
            &["--enable-v2=false"],
            &["--enable-pprof=false"],
            &["--debug"],
            &["--auto-compaction-retention="],
            &["--proxy=off", "-proxy-failure-wait=1"],
            &["--proxy", "off", "--log-package-levels", ""],
            &["--log-package-levels=", "--unsafe-no-fsync=false"],
            &["--enable-grpc-gateway=false", "--experimental-enable-v2v3="],
            &["--experimental-compaction-batch-limit", "7"],
            &["--initial-election-tick-advance", "--name=one"],
            &["--quota-backend-bytes=107374182400", "--log-outputs=/dev/stderr"],
        ];
        for flags in taken {
            assert!(said(flags).is_ok(), "{flags:?}: {:?}", said(flags));
        }
        let refused = [
            "--logger=log4j",
            "--log-outputs=/var/log/etcd",
            "--enable-v2",
            "--enable-pprof",
            "--proxy=on",
            "--unsafe-no-fsync",
            "--enable-grpc-gateway=true",
            "--cors=http://a",
        ];
        for flag in refused {
            let why = said(&[flag]).expect_err(flag);
            let (name, _) = flag.split_once('=').unwrap_or((flag, ""));
            assert!(why.contains(name), "{flag}: {why}");
        }
    }

    #[test]
    fn log_outputs_select_the_destination() {
        for (flag, output) in [
            ("--log-outputs=stdout", Output::Stdout),
            ("--log-outputs=stdout,default", Output::Both),
            ("--log-outputs=default", Output::Stderr),
        ] {
            assert_eq!(said(&[flag]).expect(flag).log_output, output);
        }
    }

    #[test]
    fn no_unsupported_flag_is_also_implemented() {
        let command = Flags::command();
        for (flag, _) in UNSUPPORTED {
            assert!(command.get_arguments().all(|known| !flag_names(known).contains(&flag)), "{flag}");
        }
    }

    #[test]
    fn unsupported_environment_variables_are_rejected() {
        let check = |name: &'static str, value: &'static str| {
            check_environment(|asked| (asked == name).then(|| value.into())).map_err(|error| error.to_string())
        };
        for (name, value) in [("ETCD_PROXY", "off"), ("ETCD_CORS", ""), ("ETCD_PORT", "tcp://10.0.0.1:2379")] {
            assert_eq!(check(name, value), Ok(()), "{name}");
        }
        for (name, value) in [
            ("ETCD_CLIENT_CERT_ALLOWED_HOSTNAME", "good.example"),
            ("ETCD_DISCOVERY_SRV", "example.org"),
            ("ETCD_UNSAFE_NO_FSYNC", "true"),
        ] {
            let why = check(name, value).expect_err(name);
            assert!(why.starts_with(&format!("{name}={value}: etcd's --")), "{why}");
        }
    }
}

//! Checks a component's flags and configuration files by running Coxswain's daemon with `--validate-only`.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use host_setup::system::RUNTIME;
use serde_json::Value;

use crate::component::Component;
use crate::finding::{Finding, Severity};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The warnings of a daemon that accepts its arguments, or else its error.
type ValidationResult = Result<Vec<String>, String>;

/// Returns what the daemon in the directory `programs` would refuse or ignore.
pub fn check(component: &Component, programs: &Path) -> anyhow::Result<Vec<Finding>> {
    let (program, severity, fix) = match component.name {
        "etcd" => ("kube-store", Severity::Warning, "change or remove the setting if you also replace etcd"),
        name => (name, Severity::Blocker, "change or remove the setting"),
    };
    let lacks = |missing| severity.finding(component.name, format!("the {program} image has no {missing}"), fix);
    let mut findings = Vec::from_iter(component.missing_programs.iter().map(lacks));
    let path = programs.join(program);
    let (errors, warnings) = collect(component.arguments.clone(), |arguments| validate(&path, component, arguments))?;
    findings.extend(errors.into_iter().map(|error| severity.finding(component.name, error, fix)));
    let ignored = |warning| Severity::Warning.finding(component.name, warning, "check that you do not depend on it");
    findings.extend(warnings.into_iter().map(ignored));
    Ok(findings)
}

/// Returns the errors and warnings. A daemon stops at its first error, so it runs again without each refused setting.
fn collect(
    mut arguments: Vec<String>,
    validate: impl Fn(&[String]) -> anyhow::Result<ValidationResult>,
) -> anyhow::Result<(Vec<String>, Vec<String>)> {
    let (mut errors, mut removed) = (Vec::new(), Vec::<String>::new());
    loop {
        let error = match validate(&arguments)? {
            Ok(warnings) => return Ok((errors, warnings)),
            Err(error) => error,
        };
        let is_caused_by_removal = words(&error).any(|word| removed.iter().any(|flag| flag == word));
        if !is_caused_by_removal {
            errors.push(error.clone());
        }
        let named = words(&error).find_map(|word| arguments.iter().position(|argument| key(argument) == word));
        let Some(index) = named else { return Ok((errors, Vec::new())) };
        match without_refused_entry(&arguments[index], &error) {
            Some(shorter) => arguments[index] = shorter,
            None => removed.push(key(&arguments.remove(index)).to_owned()),
        }
    }
}

/// Removes the entry of a comma-separated list that the error names, such as one feature gate.
fn without_refused_entry(argument: &str, error: &str) -> Option<String> {
    let (flag, list) = argument.split_once('=').filter(|(_, list)| list.contains(','))?;
    let mut entries = Vec::from_iter(list.split(','));
    let reason = error.replace(list, "");
    let index = words(&reason).find_map(|word| entries.iter().position(|entry| key(entry) == word))?;
    entries.remove(index);
    Some(format!("{flag}={}", entries.join(",")))
}

fn key(pair: &str) -> &str {
    pair.split_once('=').map_or(pair, |(key, _)| key)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && !"-_./".contains(c)).filter(|word| !word.is_empty())
}

fn validate(program: &Path, component: &Component, arguments: &[String]) -> anyhow::Result<ValidationResult> {
    let mut command = tokio::process::Command::new(program);
    command.args(["--validate-only", "--logging-format=json"]);
    command.args(arguments.iter().filter(|argument| key(argument) != "--logging-format"));
    // A variable such as LD_PRELOAD in the kube-proxy DaemonSet must not affect a program on this host.
    let variables = component.environment.iter().filter(|(name, _)| name.starts_with("ETCD_")).cloned();
    command.env_clear().envs(variables).env("RUST_LOG", "warn").stdin(Stdio::null()).kill_on_drop(true);
    let output = RUNTIME.block_on(async { tokio::time::timeout(TIMEOUT, command.output()).await });
    let output = output.with_context(|| format!("{} --validate-only did not finish", program.display()))?;
    let output = output.with_context(|| {
        format!("cannot run {}: run kubeadm from the unpacked release, beside the daemons", program.display())
    })?;
    Ok(parse_validation_output(output.status.success(), &String::from_utf8_lossy(&output.stderr)))
}

/// Returns the message of a JSON log line, followed by its other fields.
fn log_message(line: &str) -> Option<String> {
    let mut entry: Value = serde_json::from_str(line).ok()?;
    let fields = entry.get_mut("fields")?.as_object_mut()?;
    let message = fields.remove("message")?.as_str()?.to_owned();
    Some(fields.iter().fold(message, |text, (name, value)| format!("{text} {name}={value}")))
}

fn parse_validation_output(is_valid: bool, stderr: &str) -> ValidationResult {
    if is_valid {
        return Ok(stderr.lines().filter_map(log_message).collect());
    }
    let is_help = |line: &str| ["tip:", "Usage:", "For more information"].iter().any(|start| line.starts_with(start));
    let lines = stderr.lines().map(str::trim).filter(|line| !line.is_empty() && log_message(line).is_none());
    let error = Vec::from_iter(lines.take_while(|line| !is_help(line))).join(" ").replace(" Caused by:", ":");
    Err(error.trim_start_matches("error: ").trim_start_matches("Error: ").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refused_flag_and_gate_is_listed_once() {
        let gates = |text: &str| daemon::gates::Gates::parse_kubernetes_gates(text, &[]);
        let command = clap::Command::new("daemon").no_binary_name(true).args([
            clap::Arg::new("gates").long("gates").value_parser(gates),
            clap::Arg::new("mode").long("mode").value_parser(["RBAC"]).required(true),
        ]);
        let validate = |arguments: &[String]| {
            let error = command.clone().try_get_matches_from(arguments).err().map(|error| error.to_string());
            Ok(parse_validation_output(error.is_none(), &error.unwrap_or_default()))
        };
        let arguments = ["--gate=1", "--gates=WatchList=true,KMSv1=true,QOSReserved=true", "--mode=ABAC"];
        let (errors, _) = collect(arguments.map(str::to_owned).into(), validate).expect("runs");
        let expected = ["'--gate'", "gate KMSv1", "gate QOSReserved", "'ABAC'"];
        assert_eq!(errors.len(), expected.len(), "{errors:?}");
        assert!(errors.iter().zip(expected).all(|(error, text)| error.contains(text)), "{errors:?}");
    }

    #[test]
    fn warnings_and_causes_are_read_from_stderr() {
        let warning = r#"{"level":"WARN","fields":{"message":"ignored","port":1}}"#;
        assert_eq!(parse_validation_output(true, warning), Ok(vec!["ignored port=1".to_owned()]));
        assert_eq!(
            parse_validation_output(false, &format!("{warning}\nError: a\n\nCaused by:\n    b\n")),
            Err("a: b".to_owned())
        );
    }
}

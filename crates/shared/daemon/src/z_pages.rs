//! The plain-text `/statusz` and `/flagz` pages of daemons other than the API server.

use std::ffi::OsString;
use std::time::Instant;

use clap::Command;

use crate::health::Health;

/// Adds both pages. `command` describes the flags of this process, and is called only when `/flagz` is requested.
pub fn register(health: &Health, component: &'static str, command: fn() -> Command) {
    let started = Instant::now();
    health.add_page("/statusz", move || page(component, "statusz", &status(started.elapsed().as_secs())));
    health.add_page("/flagz", move || page(component, "flagz", &flags(command(), std::env::args_os().collect())));
}

fn page(component: &str, name: &str, text: &str) -> (&'static str, String) {
    let warning = "Warning: this output is not meant to be machine parsed; its format may change.";
    ("text/plain; charset=utf-8", format!("\n{component} {name}\n{warning}\n\n{text}\n"))
}

fn status(uptime_seconds: u64) -> String {
    let (hours, minutes, seconds) = (uptime_seconds / 3600, uptime_seconds / 60 % 60, uptime_seconds % 60);
    let version = crate::emulation::reported().git_version().split_off(1);
    format!("Up: {hours} hr {minutes:02} min {seconds:02} sec\nBinary version: {version}")
}

/// One line for each flag that was given or has a default. HTTP headers and passwords are hidden.
fn flags(command: Command, arguments: Vec<OsString>) -> String {
    let arguments = crate::empty_flags::remove_invalid(&command, arguments);
    let Ok(matches) = command.clone().try_get_matches_from(arguments) else { return String::new() };
    let line = |flag: &clap::Arg| {
        let name = flag.get_long()?;
        let values: Vec<_> = matches.get_raw(flag.get_id().as_str())?.map(|value| value.to_string_lossy()).collect();
        let is_secret = name.ends_with("-header") || name.ends_with("-password");
        Some(format!("{name}={}", if is_secret { "CLASSIFIED".into() } else { values.join(",") }))
    };
    let mut lines: Vec<_> = command.get_arguments().filter_map(line).collect();
    lines.sort();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flagz_lists_given_and_default_values_without_credentials() {
        let flag = |name| clap::Arg::new(name).long(name);
        let all = [flag("port").default_value("1"), flag("name"), flag("unset"), flag("url-header")];
        let arguments = ["daemon", "--name=a", "--url-header=Authorization:secret"].map(OsString::from);
        let text = flags(Command::new("daemon").args(all), arguments.into());
        assert_eq!(text, "name=a\nport=1\nurl-header=CLASSIFIED");
    }
}

//! `/logs/?query=`: the journal or log file of a service, if `enableSystemLogQuery` is set (KEP-2258).

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::BodyExt as _;
use jiff::Timestamp;
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::sync::mpsc;

use crate::body::{self, Body, text};
use crate::node_logs;
use crate::request::Query;

const MAX_SERVICES: usize = 4;
const MAX_NAME_BYTES: usize = 256;
const MAX_TAIL_LINES: i64 = 100_000;
const CHUNK_BYTES: usize = 64 * 1024;
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq)]
enum LogSelection {
    /// The request has no query.
    Path,
    File(String),
    /// Service names and `journalctl` options.
    Services(Vec<String>, Vec<String>),
}

type ErrorResponse = (StatusCode, String);

fn parse_parameter<T: std::str::FromStr>(query: &Query, name: &str) -> Result<Option<T>, ErrorResponse> {
    let invalid = |text| (StatusCode::BAD_REQUEST, format!("{name}: Invalid value: {text:?}"));
    query.get(name).map(|text| text.parse().map_err(|_| invalid(text))).transpose()
}

fn require(is_valid: bool, message: &str) -> Result<(), ErrorResponse> {
    if is_valid { Ok(()) } else { Err((StatusCode::NOT_ACCEPTABLE, message.to_owned())) }
}

fn journalctl_options(query: &Query) -> Result<Vec<String>, ErrorResponse> {
    let (since, until) =
        (parse_parameter::<Timestamp>(query, "sinceTime")?, parse_parameter::<Timestamp>(query, "untilTime")?);
    let (boot, lines) = (parse_parameter::<i64>(query, "boot")?, parse_parameter::<i64>(query, "tailLines")?);
    require(until.is_none() || since <= until, "untilTime: must be after `sinceTime`")?;
    require(boot <= Some(0), "boot: must be less than 1")?;
    require((0..=MAX_TAIL_LINES).contains(&lines.unwrap_or(0)), "tailLines: must be between 0 and 100000, inclusive")?;
    let options = [
        since.map(|time| format!("--since=@{}", time.as_second())),
        until.map(|time| format!("--until=@{}", time.as_second())),
        boot.map(|boot| format!("--boot={boot}")),
        lines.map(|lines| format!("--lines={lines}")),
        query.get("pattern").map(|pattern| format!("--grep={pattern}")),
    ];
    Ok(options.into_iter().flatten().collect())
}

fn parse(query: &Query) -> Result<LogSelection, ErrorResponse> {
    let (mut names, options) = (query.all("query"), journalctl_options(query)?);
    if names.is_empty() {
        return require(options.is_empty(), "query: cannot be empty with options").map(|()| LogSelection::Path);
    }
    names.retain(|name| !name.trim().is_empty());
    if names.is_empty() {
        return Err((StatusCode::BAD_REQUEST, "query cannot be empty".to_owned()));
    }
    if names.iter().any(|name| name.contains('/')) {
        require(
            names.len() == 1 && options.is_empty(),
            "query: a file cannot be combined with other queries or options",
        )?;
        return Ok(LogSelection::File(names.concat()));
    }
    require(names.len() <= MAX_SERVICES, "query: must have at most 4 items")?;
    for name in &names {
        let is_safe = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:@".contains(c));
        require(
            is_safe && name.len() <= MAX_NAME_BYTES,
            "query: input is too long or contains unsupported characters",
        )?;
    }
    Ok(LogSelection::Services(names, options))
}

pub async fn serve(root: &Path, path: &str, query: &Query) -> Response<Body> {
    match parse(query) {
        Err((status, message)) => text(status, message + "\n"),
        Ok(LogSelection::Path) => node_logs::serve(root, path),
        Ok(LogSelection::File(name)) => node_logs::serve(root, &format!("/logs/{name}")),
        Ok(LogSelection::Services(names, options)) => {
            let ((out, chunks), root) = (mpsc::channel(1), root.to_owned());
            tokio::spawn(async move {
                let copied = tokio::time::timeout(TIMEOUT, copy(&root, names, &options, &out)).await;
                if let Err(error) = copied.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                    let _ = out.send(format!("\nerror: log output is incomplete: {error}\n").into()).await;
                }
            });
            body::stream(body::TEXT, chunks)
        }
    }
}

fn journalctl() -> Command {
    let mut command = Command::new("journalctl");
    command.arg("--no-pager").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

async fn copy(root: &Path, names: Vec<String>, options: &[String], out: &mpsc::Sender<Bytes>) -> anyhow::Result<()> {
    let known =
        journalctl().arg("--field=_SYSTEMD_UNIT").output().await.map(|output| output.stdout).unwrap_or_default();
    let known = String::from_utf8_lossy(&known);
    let is_unit = |name: &String| known.lines().any(|unit| unit == name || unit.strip_suffix(".service") == Some(name));
    let (units, files): (Vec<_>, Vec<_>) = names.into_iter().partition(is_unit);
    if !units.is_empty() {
        copy_journal(&units, options, out).await?;
    }
    anyhow::ensure!(
        files.is_empty() || options.is_empty(),
        "options present and query resolved to log files for {files:?}"
    );
    for name in files {
        let paths = [format!("/logs/{name}"), format!("/logs/{name}.log"), format!("/logs/{name}/{name}.log")];
        let found = paths.iter().map(|path| node_logs::serve(root, path)).find(|file| file.status().is_success());
        let mut body =
            found.unwrap_or_else(|| text(StatusCode::OK, format!("\nlog not found for {name}\n"))).into_body();
        while let Some(Ok(frame)) = body.frame().await {
            out.send(frame.into_data().unwrap_or_default()).await?;
        }
    }
    Ok(())
}

async fn copy_journal(units: &[String], options: &[String], out: &mpsc::Sender<Bytes>) -> anyhow::Result<()> {
    let units = Vec::from_iter(units.iter().map(|unit| format!("--unit={unit}")));
    let mut child = journalctl().args(["--utc", "--output=short-precise"]).args(units).args(options).spawn()?;
    let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).expect("both are piped");
    let mut output = stdout.chain(stderr);
    loop {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        if output.read_buf(&mut chunk).await? == 0 {
            return Ok(());
        }
        out.send(chunk.into()).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(text: &str) -> Query {
        Query::of(&format!("/logs/?{text}").parse().expect("a URI"))
    }

    #[test]
    fn each_parameter_becomes_one_journalctl_option() {
        let parsed = parse(&query("query=kubelet&sinceTime=1970-01-01T00:01:00Z&boot=-1&tailLines=3&pattern=a+-f"));
        let options = ["--since=@60", "--boot=-1", "--lines=3", "--grep=a -f"].map(str::to_owned);
        assert_eq!(parsed, Ok(LogSelection::Services(vec!["kubelet".to_owned()], options.into())));
    }

    #[tokio::test]
    async fn queries_fall_back_to_files_or_are_refused() {
        let root = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(root.path().join("sample.log"), "line").expect("writable");
        for (text, status, expected) in [
            ("", 200, "sample.log"),
            ("query=/sample.log", 200, "line"),
            ("query=sample&query=absent", 200, "line\nlog not found for absent"),
            ("query=sample&boot=0", 200, "options present"),
            ("query=../sample.log", 403, "Forbidden"),
            ("query", 400, "cannot be empty"),
            ("query=a&sinceTime=today", 400, "sinceTime"),
            ("query=a*", 406, "unsupported characters"),
            ("query=a&boot=1", 406, "boot"),
            ("query=a&tailLines=-1", 406, "tailLines"),
            ("query=/a&query=b", 406, "cannot be combined"),
        ] {
            let (head, body) = serve(root.path(), "/logs/", &query(text)).await.into_parts();
            let body = body.collect().await.expect("a body").to_bytes();
            assert!(head.status == status && String::from_utf8_lossy(&body).contains(expected), "{text}: {body:?}");
        }
    }
}

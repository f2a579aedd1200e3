//! Waits for objects to reach a state, with a watch.

use std::collections::HashSet;
use std::io::BufRead;

use anyhow::{Result, bail};
use http_body_util::BodyExt;
use serde_json::Value;

use crate::api::connection::{ApiRequest, Connection};

/// Waits until `count` objects of a collection meet the condition at the same time.
pub async fn until(connection: &Connection, path: &str, count: usize, condition: fn(&Value) -> bool) -> Result<()> {
    let mut matching = HashSet::new();
    let on_event = |line: &[u8]| {
        let event: Value = serde_json::from_slice(line)?;
        let object = &event["object"];
        let uid = object["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
        if event["type"] != "DELETED" && condition(object) {
            matching.insert(uid)
        } else {
            matching.remove(&uid)
        };
        Ok(matching.len())
    };
    let and = if path.contains('?') { '&' } else { '?' };
    watch_until_count(connection, &format!("{path}{and}watch=1"), count, on_event).await
}

/// Waits until a watch has delivered `count` ADDED events.
pub async fn wait_for_added(connection: &Connection, watch: &str, count: usize) -> Result<()> {
    let mut seen = 0;
    let on_event = |line: &[u8]| {
        seen += usize::from(line.starts_with(br#"{"type":"ADDED""#));
        Ok(seen)
    };
    watch_until_count(connection, watch, count, on_event).await
}

/// Passes each event to `on_event`, which returns the current count.
async fn watch_until_count(
    connection: &Connection,
    path: &str,
    count: usize,
    mut on_event: impl FnMut(&[u8]) -> Result<usize>,
) -> Result<()> {
    let mut watch = connection.open_stream(ApiRequest::get(path.to_owned())).await?;
    let (mut line, mut so_far) = (Vec::new(), 0);
    while let Some(frame) = watch.frame().await {
        let frame = frame?;
        let mut rest = frame.data_ref().map_or(&[][..], |data| data);
        while rest.read_until(b'\n', &mut line)? > 0 {
            if line.ends_with(b"\n") {
                so_far = on_event(&line)?;
                line.clear();
            }
            if so_far >= count {
                return Ok(());
            }
        }
    }
    bail!("the watch of {path} closed after {so_far} of {count} objects")
}

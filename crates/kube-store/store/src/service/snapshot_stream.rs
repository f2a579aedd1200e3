//! Streams a snapshot, encoding it as the client reads, so that it is never in memory as a whole.

use std::future::ready;
use std::time::Instant;

use futures::stream::{BoxStream, StreamExt};
use tonic::Status;

use crate::backup::Writer;
use crate::config::ETCD_VERSION;
use crate::pb::etcdserverpb as pb;
use crate::shared::SharedState;

pub fn stream(shared: &SharedState) -> BoxStream<'static, Result<pb::SnapshotResponse, Status>> {
    let (head, records) = {
        let state = shared.state.read();
        (state.checkpoint_header(), state.kv.snapshot())
    };
    let header = shared.header(head.revision);
    let (metrics, begun) = (shared.metrics.clone(), Instant::now());
    let writer = Writer::new(&head, records);
    let pieces = futures::stream::unfold(writer, move |mut writer| {
        let Some(blob) = writer.next() else {
            metrics.snapshots.observe(begun.elapsed());
            return ready(None);
        };
        let response = pb::SnapshotResponse {
            header: Some(header),
            remaining_bytes: writer.remaining(),
            blob,
            version: ETCD_VERSION.to_owned(),
        };
        ready(Some((Ok(response), writer)))
    });
    pieces.boxed()
}

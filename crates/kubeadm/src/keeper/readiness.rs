//! Whether this host's kube-dns answers: what a readiness probe is to a pod of a Deployment.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};

use crate::config::Host;

const PERIOD: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(1);
/// In a row; a restart takes less.
const FAILURE_THRESHOLD: u32 = 3;

/// Keeps `is_ready` true to what it finds, and tells of each change.
pub fn probe(host: &Host, is_ready: Arc<AtomicBool>, changed: impl Fn() + Send + 'static) {
    let (server, name) = (host.at(53), format!("kubernetes.default.svc.{}", host.cluster.networking.dns_domain));
    std::thread::spawn(move || {
        let mut failures = 0_u32;
        loop {
            let asked = ask(server, &name);
            failures = if asked.is_ok() { 0 } else { failures.saturating_add(1) };
            let ready = failures < FAILURE_THRESHOLD;
            if is_ready.swap(ready, Ordering::Relaxed) != ready {
                tracing::info!(ready, error = asked.err().map(|error| format!("{error:#}")), "kube-dns");
                changed();
            }
            std::thread::sleep(PERIOD);
        }
    });
}

fn ask(server: SocketAddr, name: &str) -> anyhow::Result<()> {
    let mut question = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    question.add_query(Query::query(Name::from_ascii(name)?, RecordType::A));
    let (socket, mut answer) = (UdpSocket::bind((server.ip(), 0))?, [0; 512]);
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(server)?;
    socket.send(&question.to_vec()?)?;
    let length = socket.recv(&mut answer)?;
    let code = Message::from_vec(&answer[..length])?.metadata.response_code;
    anyhow::ensure!(code == ResponseCode::NoError, "{name}: {code}");
    Ok(())
}

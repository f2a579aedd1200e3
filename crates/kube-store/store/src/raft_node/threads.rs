//! Starts and stops the node's threads. The Raft thread starts before the node exists, and ends after it.

use std::sync::mpsc::channel;
use std::thread::{self, JoinHandle};

use anyhow::{Context, Result};
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::input::Input;
use super::node::Node;

/// The thread that runs the node and all peer connections, so that a peer's message reaches Raft without a thread
/// wake-up. Nothing slow may run on it.
pub struct RaftThread {
    pub runtime: Handle,
    node: oneshot::Sender<Node>,
    closed: CancellationToken,
    thread: JoinHandle<()>,
}

impl RaftThread {
    pub fn start() -> Result<RaftThread> {
        let (node, given) = oneshot::channel::<Node>();
        let (runtimes, runtime) = channel();
        let closed = CancellationToken::new();
        let closing = closed.clone();
        let thread = spawn("raft", move || {
            let runtime = Builder::new_current_thread().enable_all().build();
            let built = runtime.as_ref().map(|runtime| runtime.handle().clone()).map_err(|error| error.to_string());
            let _ = runtimes.send(built);
            let Ok(runtime) = runtime else { return };
            runtime.block_on(async {
                // Startup failed before the node was created.
                let Ok(node) = given.await else { return };
                node.run().await;
                // Keep the runtime running, so that peer requests are still served.
                closing.cancelled().await;
            });
        })?;
        let runtime = runtime.recv().context("the Raft thread exited during startup")?;
        Ok(RaftThread { runtime: runtime.map_err(anyhow::Error::msg)?, node, closed, thread })
    }

    pub(super) fn run_node(self, node: Node, inputs: UnboundedSender<Input>, others: Vec<JoinHandle<()>>) -> Threads {
        // If the thread has exited, every request to the node fails.
        let _ = self.node.send(node);
        Threads { inputs, others, raft: StoppedRaftThread { closed: self.closed, thread: self.thread } }
    }
}

pub(super) fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>> {
    let spawned = thread::Builder::new().name(name.to_owned()).spawn(body);
    spawned.with_context(|| format!("cannot start the {name} thread"))
}

pub struct Threads {
    inputs: UnboundedSender<Input>,
    /// The log and checkpoint threads, which exit when the node does.
    others: Vec<JoinHandle<()>>,
    raft: StoppedRaftThread,
}

impl Threads {
    /// Blocks until the node has answered the requests in flight, written a last checkpoint and ended. Peers are served
    /// until [`StoppedRaftThread::close`] is called.
    pub fn stop(self) -> StoppedRaftThread {
        // This fails only if the node has already stopped.
        let _ = self.inputs.send(Input::Stop);
        drop(self.inputs);
        self.others.into_iter().for_each(join);
        self.raft
    }
}

/// The Raft thread after its node has ended.
pub struct StoppedRaftThread {
    closed: CancellationToken,
    thread: JoinHandle<()>,
}

impl StoppedRaftThread {
    /// Stops the thread, and briefly blocks until it has exited.
    pub fn close(self) {
        self.closed.cancel();
        join(self.thread);
    }
}

fn join(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        tracing::error!("a Raft, WAL or checkpoint thread panicked");
    }
}

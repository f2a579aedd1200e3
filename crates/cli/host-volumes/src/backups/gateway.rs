//! Serves one repository to one restic process, which runs on a node or on this host.
//!
//! Nodes reach repositories only through this, so they need no credentials and cannot delete a backup.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use daemon::CancellationToken;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioExecutor, TokioIo};
use local_volumes::backups::{RESTIC_OPTIONS, ResticRequest};
use local_volumes::moves::{CLIENT_SCRIPT, MAX_FRAME_BYTES, Progress};
use serde_json::{Value, json};
use tokio::io::{self, AsyncRead, AsyncWrite, AsyncWriteExt as _};

use super::access::{self, Access, CONFIG, Operation, SNAPSHOTS};
use super::store::Store;
use crate::kubelets::relay_frames;
use crate::objects::{end_progress, progress_printer};

/// restic writes files of about 16 MiB, but keeps the listing of one directory in one file.
const MAX_FILE_BYTES: usize = 256 << 20;
/// restic sends five requests at a time, besides those for locks.
const MAX_REQUESTS: u32 = 8;
const WINDOW_BYTES: u32 = 4 << 20;
const LISTING_TYPE: &str = "application/vnd.x.restic.rest.v2";
const MAX_ERROR_LINES: usize = 5;

#[derive(Default)]
struct State {
    /// The size of each file, by its path.
    files: BTreeMap<String, u64>,
    /// The files that restic has sent and that the repository did not have.
    added: Vec<String>,
    /// The first failed request. restic would retry it for minutes.
    error: Option<anyhow::Error>,
}

pub struct Gateway {
    store: Store,
    access: Access,
    state: Mutex<State>,
    failed: CancellationToken,
    /// Held for reading by each request that writes, so that [`Self::undo`] can wait for those.
    writes: std::sync::RwLock<()>,
    transferred_bytes: AtomicU64,
}

impl Gateway {
    pub fn open(store: &Store, access: Access) -> anyhow::Result<Arc<Self>> {
        let state = Mutex::new(State { files: store.list()?.files, ..State::default() });
        let (store, failed) = (store.clone(), CancellationToken::new());
        Ok(Arc::new(Self { store, access, state, failed, writes: Default::default(), transferred_bytes: 0.into() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn transferred_bytes(&self) -> u64 {
        self.transferred_bytes.load(Ordering::Relaxed)
    }

    /// Returns the ID of the snapshot that restic has saved.
    pub fn added_snapshot(&self) -> Option<String> {
        self.state().added.iter().find_map(|name| Some(name.strip_prefix(SNAPSHOTS)?[1..].to_owned()))
    }

    /// Deletes what restic has added, in an order that keeps the repository valid.
    pub fn undo(&self) -> anyhow::Result<()> {
        self.failed.cancel();
        let _idle = self.writes.write().unwrap_or_else(PoisonError::into_inner);
        let mut added = std::mem::take(&mut self.state().added);
        added.sort_unstable();
        added.iter().rev().try_for_each(|name| self.store.delete(name))
    }

    /// Serves restic on a node, whose kubelet has upgraded `connection`. `label` begins each progress line.
    pub fn serve_node(
        self: &Arc<Self>,
        connection: TokioIo<Upgraded>,
        request: &ResticRequest,
        label: &str,
    ) -> anyhow::Result<Progress> {
        let mut print = progress_printer();
        let began = std::time::Instant::now();
        let show = |_: &Progress| match self.transferred_bytes() {
            0 => print(&format!("  {label}: {} s", began.elapsed().as_secs())),
            bytes => print(&format!("  {label}: {} transferred", local_volumes::format_bytes(bytes))),
        };
        let relay = async {
            let (from_node, mut to_node) = io::split(connection);
            to_node.write_all(format!("{}\n", json!(request)).as_bytes()).await?;
            to_node.flush().await?;
            let (near, far) = io::duplex(MAX_FRAME_BYTES);
            let (responses, requests) = io::split(near);
            self.serve(far);
            // The connection stays open after the last response, because the node has yet to send its result.
            let respond = async {
                io::copy_buf(&mut io::BufReader::with_capacity(MAX_FRAME_BYTES, responses), &mut to_node).await.ok();
                std::future::pending().await
            };
            tokio::select! {
                result = relay_frames(from_node, requests, show) => result.context("lost the connection to the node"),
                never = respond => never,
            }
        };
        let result = self.until_failure(relay);
        end_progress();
        result
    }

    /// Runs a restic command on this host.
    pub fn run_restic(self: &Arc<Self>, password: &str, arguments: &[&str]) -> anyhow::Result<()> {
        let (dir, mut command) = (tempfile::tempdir_in("/var/tmp")?, tokio::process::Command::new("sh"));
        // With a controlling terminal, restic would hand that to the program that connects it.
        command.args(["-c", CLIENT_SCRIPT, "sh", "setsid", "nice", "restic"]).args(RESTIC_OPTIONS).args(arguments);
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("RESTIC_PASSWORD", password).env("TMPDIR", dir.path()).current_dir(dir.path()).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let output = self.until_failure(async {
            let mut child = command.spawn()?;
            let (input, output) = child.stdout.take().zip(child.stdin.take()).context("restic has no pipes")?;
            self.serve(io::join(input, output));
            Ok(child.wait_with_output().await?)
        })?;
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "restic {} failed: {}", arguments[0], summarize(text.lines()));
        Ok(())
    }

    fn until_failure<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        let result = self.store.kubelets.block_on(async { Ok(self.failed.run_until_cancelled(work).await) })?;
        self.state().error.take().map_or_else(|| result.context("a request failed")?, Err)
    }

    fn serve(self: &Arc<Self>, connection: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
        let (gateway, mut builder) = (self.clone(), hyper::server::conn::http2::Builder::new(TokioExecutor::new()));
        let service = hyper::service::service_fn(move |request| gateway.clone().respond(request));
        builder.max_concurrent_streams(MAX_REQUESTS).max_frame_size(MAX_FRAME_BYTES as u32);
        builder.initial_stream_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES * MAX_REQUESTS);
        let served = builder.serve_connection(TokioIo::new(connection), service);
        tokio::spawn(self.failed.clone().run_until_cancelled_owned(served));
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let ((head, body), gateway) = (request.into_parts(), self.clone());
        let response = async {
            let body = Limited::new(body, MAX_FILE_BYTES).collect().await.map_err(|error| anyhow!(error))?.to_bytes();
            tokio::task::spawn_blocking(move || gateway.execute(&Request::from_parts(head, body))).await?
        };
        Ok(response.await.unwrap_or_else(|error| {
            self.state().error.get_or_insert(error);
            self.failed.cancel();
            with_status(StatusCode::INTERNAL_SERVER_ERROR)
        }))
    }

    fn execute(&self, request: &Request<Bytes>) -> anyhow::Result<Response<Full<Bytes>>> {
        let (method, path) = (request.method(), request.uri().path());
        match access::operation(method, path, self.access) {
            Operation::Accept => {}
            Operation::NotFound => return Ok(with_status(StatusCode::NOT_FOUND)),
            Operation::Forbidden => bail!("restic may not {method} {path}"),
            Operation::List(kind) => {
                let (state, prefix) = (self.state(), format!("{kind}/"));
                let files = state.files.iter().filter(|(name, _)| name.starts_with(&prefix));
                let listing = files.map(|(name, size)| json!({"name": name.rsplit('/').next(), "size": size}));
                let response = Response::builder().header(header::CONTENT_TYPE, LISTING_TYPE);
                return Ok(response.body(Value::from_iter(listing).to_string().into())?);
            }
            Operation::Read(name) => return self.read(&name, request),
            Operation::Write(name) => self.write(name, request.body().clone())?,
            Operation::Delete(name) => {
                self.store.delete(&name)?;
                self.state().files.remove(&name);
            }
        }
        Ok(Response::default())
    }

    fn read(&self, name: &str, request: &Request<Bytes>) -> anyhow::Result<Response<Full<Bytes>>> {
        let size = self.state().files.get(name).copied();
        if request.method() == Method::HEAD {
            let found = |size| Response::builder().header(header::CONTENT_LENGTH, size).body(Full::default());
            return Ok(size.map(found).transpose()?.unwrap_or_else(|| with_status(StatusCode::NOT_FOUND)));
        }
        let wanted = request.headers().get(header::RANGE).and_then(|value| value.to_str().ok());
        let range =
            size.and_then(|size| access::range(wanted, size)).filter(|it| it.end - it.start <= MAX_FILE_BYTES as u64);
        let range = range.with_context(|| format!("{name} in {} is missing or truncated", self.store.describe()))?;
        let bytes = self.store.get(name, range)?;
        self.transferred_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(Response::new(bytes.into()))
    }

    /// A file must be named after its content, so no write can change one that exists.
    fn write(&self, name: String, bytes: Bytes) -> anyhow::Result<()> {
        let _writing = self.writes.read().unwrap_or_else(PoisonError::into_inner);
        let (digest, size) = (hex::encode(backup_storage::sha256(&bytes[..])?), bytes.len() as u64);
        ensure!(name == CONFIG || name.ends_with(&digest), "restic sent {name} with the wrong content");
        {
            let mut state = self.state();
            if state.files.contains_key(&name) {
                return Ok(());
            }
            let is_second = name.starts_with(SNAPSHOTS) && state.added.iter().any(|it| it.starts_with(SNAPSHOTS));
            ensure!(!is_second && !self.failed.is_cancelled(), "restic sent {name} after the end of its backup");
            state.added.push(name.clone());
        }
        self.store.put(&name, bytes)?;
        self.transferred_bytes.fetch_add(size, Ordering::Relaxed);
        self.state().files.insert(name, size);
        Ok(())
    }
}

fn with_status(status: StatusCode) -> Response<Full<Bytes>> {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}

/// Joins the first lines of restic's output. They contain file names, which pods choose.
pub fn summarize<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    let lines = lines.map(str::trim).filter(|line| !line.is_empty()).take(MAX_ERROR_LINES);
    Vec::from_iter(lines.map(|line| format!("{line:.200}").replace(char::is_control, "?"))).join("; ")
}

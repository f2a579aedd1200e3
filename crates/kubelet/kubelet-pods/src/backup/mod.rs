//! Runs the hooks of the pods whose volumes are captured for a backup, and pauses those pods.

mod hooks;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kubelet_common::blocking;
use kubelet_config::settings::Settings;
use kubelet_runtime::cgroups::Cgroups;
use kubelet_runtime::cgroups::freezer::{self, Pause};
use kubelet_volumes::transfer::capture::{self, Source, Writers};
use kubelet_volumes::volume::Result;
use local_volumes::backups::Capture;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::entry::PodEntry;
use crate::manager::Pods;

/// The file in the kubelet's root directory with the [`Cleanup`] of the capture that is under way.
const CLEANUP_FILE: &str = "backup-in-progress";

/// Captures run one at a time, because they share that file.
static CAPTURE_LOCK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// A hook with the running container that it names.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Exec {
    description: String,
    container_id: Option<String>,
    command: Vec<String>,
    timeout: Duration,
    may_fail: bool,
}

impl Exec {
    fn of(entry: &PodEntry, phase: &str, prefixes: &[&str]) -> Option<Self> {
        let pod = entry.desired().pod;
        let hooks::Hook { container, command, timeout, may_fail } = hooks::hook(&pod, prefixes)?;
        let container_id = entry.view().runtime.latest(&container).filter(|it| it.is_running()).map(|it| it.id.clone());
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let description = format!("the {phase}-backup hook in container {container} of pod {name}");
        Some(Self { description, container_id, command, timeout, may_fail })
    }

    async fn run(&self, cri: &cri::Client) -> Result<()> {
        let why = match &self.container_id {
            None => "the container is not running".to_owned(),
            Some(id) => match cri.exec_sync(id, self.command.clone(), self.timeout).await {
                Ok(response) if response.exit_code == 0 => return Ok(()),
                // The output is left out, because those who read backup errors may not be allowed to see it.
                Ok(response) => format!("exit code {}", response.exit_code),
                Err(error) => error.message(),
            },
        };
        tracing::warn!(hook = self.description, error = why, "backup hook failed");
        if self.may_fail { Ok(()) } else { Err(format!("{} failed: {why}", self.description)) }
    }
}

/// Runs every hook, and returns the first error.
async fn run_all(hooks: &[Exec], cri: &cri::Client) -> Result<()> {
    let mut result = Ok(());
    for hook in hooks {
        result = result.and(Box::pin(hook.run(cri)).await);
    }
    result
}

/// The steps that end a capture. A kubelet that starts takes those that its predecessor left.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Cleanup {
    freezers: Vec<PathBuf>,
    post_hooks: Vec<Exec>,
}

struct PodWriters {
    entries: Vec<Arc<PodEntry>>,
    pre_hooks: Vec<Exec>,
    cleanup: Cleanup,
    file: PathBuf,
    cri: cri::Client,
}

impl Writers for PodWriters {
    fn prepare(&mut self) -> Result<()> {
        let saved = serde_json::to_vec(&self.cleanup).map_err(std::io::Error::from);
        saved.and_then(|text| std::fs::write(&self.file, text)).map_err(|error| format!("{CLEANUP_FILE}: {error}"))?;
        Handle::current().block_on(run_all(&self.pre_hooks, &self.cri))
    }

    fn while_paused(&mut self, deadline: Instant, work: &mut dyn FnMut() -> Result<()>) -> Result<()> {
        let count_pause_edge = || self.entries.iter().for_each(|it| _ = it.pause_edges.fetch_add(1, Ordering::SeqCst));
        count_pause_edge();
        let pause =
            Pause::begin(&self.cleanup.freezers, deadline).map_err(|error| format!("cannot pause the pods: {error}"));
        let result = pause.and_then(|pause| {
            work()?;
            pause.is_in_effect().then_some(()).ok_or_else(|| "the pause of 5 s was too short".to_owned())
        });
        count_pause_edge();
        result
    }

    fn finish(&mut self) -> Result<()> {
        let result = Handle::current().block_on(run_all(&self.cleanup.post_hooks, &self.cri));
        let _ = std::fs::remove_file(&self.file);
        result
    }
}

/// Captures volumes at one point in time, and holds them for their backups. Those in `busy` are copied first.
pub async fn capture(
    (settings, cri, cgroups): (&Settings, &cri::Client, &Cgroups),
    pods: &Pods,
    mut sources: Vec<Source>,
    busy: Vec<String>,
) -> Result<Capture> {
    // Before its pods are known, a kubelet would pause none.
    pods.wait_for_sources().await;
    let (lock, mut entries) = (CAPTURE_LOCK.lock().await, pods.all());
    entries.retain(|entry| sources.iter().any(|source| source.is_used_by(&settings.pods_dir().join(&entry.uid))));
    futures::future::join_all(entries.iter().map(|entry| entry.wait_for_first_sync())).await;
    let running = || entries.iter().filter(|entry| entry.view().runtime.any_running());
    let freezers = entries.iter().map(|entry| cgroups.freezer(&entry.desired().pod)).collect::<Option<_>>();
    let cleanup = Cleanup {
        freezers: freezers.ok_or("pods cannot be paused, because cgroupsPerQOS is off")?,
        post_hooks: running().filter_map(|entry| Exec::of(entry, "post", hooks::POST)).collect(),
    };
    let pre_hooks = Vec::from_iter(running().filter_map(|entry| Exec::of(entry, "pre", hooks::PRE)));
    let has_hooks = !pre_hooks.is_empty() || !cleanup.post_hooks.is_empty();
    let file = settings.root_dir.join(CLEANUP_FILE);
    let mut writers = PodWriters { entries, pre_hooks, cleanup, file, cri: cri.clone() };
    // This runs to its end even if the client disconnects.
    let work = blocking::spawn(move || {
        let _lock = lock;
        let result = capture::capture(&mut sources, |name| has_hooks || busy.iter().any(|it| it == name), &mut writers);
        result.inspect(|_| capture::hold(sources))
    });
    work.await.map_err(|error| error.to_string())?
}

/// Resumes the pods and runs the post-backup hooks, if the previous kubelet process ended during a capture.
pub async fn finish_interrupted_capture(root: &Path, cri: &cri::Client) {
    let (_lock, file) = (CAPTURE_LOCK.lock().await, root.join(CLEANUP_FILE));
    if let Some(cleanup) = std::fs::read(&file).ok().and_then(|text| serde_json::from_slice::<Cleanup>(&text).ok()) {
        cleanup.freezers.iter().for_each(|file| freezer::thaw(file));
        // Failures are logged.
        let _ = run_all(&cleanup.post_hooks, cri).await;
    }
    let _ = std::fs::remove_file(file);
}

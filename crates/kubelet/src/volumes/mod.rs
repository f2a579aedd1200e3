//! A pod's volumes on this node. Setting them up again is how they are brought up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use client::Key;
use client::recorder::Type;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Volume, VolumeMount};
use podsync::pod as spec;
use podsync::resources::memory_volume_bytes;

use crate::container::downward::Facts;
use crate::context::Context;
use crate::objects::{Kind, Reference};

pub mod claim;
pub mod csi;
pub mod image;
mod nfs;
mod owner;
pub mod plain;
pub mod projection;
pub mod propagation;
pub mod sub_path;
pub mod token;
pub mod upkeep;
pub mod writer;

/// Where each volume of a pod is, and when the next one goes stale.
#[derive(Debug, Clone, Default)]
pub struct Volumes {
    paths: BTreeMap<String, Place>,
    pub refresh_at: Option<Timestamp>,
    /// `FailedMount` messages about those that could not be brought up to date.
    pub failures: Vec<String>,
}

/// A path on the host, and whether it can never be written to.
type Place = (PathBuf, bool);

impl Volumes {
    pub fn path(&self, name: &str) -> Option<&Path> {
        self.paths.get(name).map(|(path, _)| path.as_path())
    }

    /// Volumes made of API objects can never be written to.
    pub fn is_read_only(&self, name: &str) -> bool {
        self.paths.get(name).is_some_and(|(_, read_only)| *read_only)
    }
}

/// A `FailedMount` message.
pub type Result<T, E = String> = std::result::Result<T, E>;

/// Why a volume holds its pod up.
pub struct Lack {
    pub message: String,
    /// If it is the pull of an image: containers tell that as they do of their own.
    pub of_image: Option<podsync::Reason>,
}

impl From<String> for Lack {
    fn from(message: String) -> Self {
        Self { message, of_image: None }
    }
}

pub fn list(pod: &Pod) -> &[Volume] {
    pod.spec.as_ref().and_then(|s| s.volumes.as_deref()).unwrap_or_default()
}

/// One that no container names is not set up, and cannot hold the pod up.
fn used(pod: &Pod) -> BTreeSet<String> {
    let (ephemeral, mut names) = (spec::ephemeral_containers(pod), BTreeSet::new());
    for container in spec::init_containers(pod).iter().chain(spec::containers(pod)).chain(&ephemeral) {
        let files = container.env.iter().flatten().filter_map(|var| var.value_from.as_ref()?.file_key_ref.as_ref());
        names.extend(files.map(|file| file.volume_name.clone()));
        names.extend(container.volume_mounts.iter().flatten().map(|mount| mount.name.clone()));
        names.extend(container.volume_devices.iter().flatten().map(|device| device.name.clone()));
    }
    names
}

/// Sets up what is new and brings the rest up to date. A projection that was written before stays as it is when it cannot be
/// brought up to date, and does not hold the pod up. `earlier` is what the last call answered.
pub async fn setup(ctx: &Context, pod: &Pod, facts: &Facts, earlier: Option<&Volumes>) -> Result<Volumes, Lack> {
    let dir = ctx.settings.pod_dir(spec::uid(pod));
    std::fs::create_dir_all(&dir).map_err(|e| format!("failed to create pod directory {}: {e}", dir.display()))?;
    let mut volumes = Volumes::default();
    let (used, mut lacking, mut has_waited) = (used(pod), None, false);
    for volume in list(pod).iter().filter(|volume| used.contains(&volume.name)) {
        // A pod may have thousands, and most are set up without a wait.
        tokio::task::yield_now().await;
        // Checked once, as upstream: its file system may hang by now.
        let of_host = earlier.and_then(|known| known.paths.get(&volume.name).cloned());
        let of_host = of_host
            .filter(|(path, _)| volume.host_path.is_some() || claim::linked(volume, &dir).as_ref() == Some(path));
        let published = || csi::standing(volume, &dir);
        if let Some(place) = of_host.or_else(|| nfs::standing(volume, &dir)).or_else(published) {
            volumes.paths.insert(volume.name.clone(), place);
            continue;
        }
        // Drivers and servers may each take minutes to fail. Tokens are renewed all the same: the pod may be running.
        let is_slow = projection::of(volume).is_none();
        if is_slow && has_waited {
            continue;
        }
        let made = one(ctx, pod, volume, &dir, facts).await;
        let made = made.map_err(|lack| Lack { message: failed(volume, &lack.message), ..lack });
        let (place, refresh_at) = match (made, standing(volume, &dir)) {
            (Ok(made), _) => made,
            (Err(lack), Some(place)) => {
                volumes.failures.push(lack.message);
                (place, None)
            }
            (Err(lack), None) => {
                // The caller tells of the last.
                lacking
                    .replace(lack)
                    .inspect(|other| ctx.events.pod(pod, Type::Warning, "FailedMount", &other.message));
                has_waited |= is_slow;
                continue;
            }
        };
        volumes.refresh_at = [volumes.refresh_at, refresh_at].into_iter().flatten().min();
        volumes.paths.insert(volume.name.clone(), place);
    }
    lacking.map_or(Ok(volumes), Err)
}

fn failed(volume: &Volume, why: &str) -> String {
    format!("MountVolume.SetUp failed for volume {:?} : {why}", volume.name)
}

/// A claim, or a driver's inline volume.
async fn of_storage(ctx: &Context, pod: &Pod, volume: &Volume, dir: &Path) -> Result<Place> {
    match &volume.csi {
        Some(inline) => csi::setup(ctx, pod, volume, &csi::Source::inline(ctx, pod, volume, inline).await?).await,
        None => Box::pin(claim::setup(ctx, pod, volume, dir)).await,
    }
}

fn place(pod_dir: &Path, plugin: &str, volume: &Volume) -> PathBuf {
    pod_dir.join("volumes").join(format!("kubernetes.io~{plugin}")).join(&volume.name)
}

/// Where the files of a projection are that were written before. Any other volume that fails may have lost its mount, and a
/// container would take the empty directory for it.
fn standing(volume: &Volume, pod_dir: &Path) -> Option<Place> {
    let path = place(pod_dir, projection::of(volume)?.plugin, volume);
    writer::is_published(&path).then_some((path, true))
}

async fn one(
    ctx: &Context,
    pod: &Pod,
    volume: &Volume,
    dir: &Path,
    facts: &Facts,
) -> Result<(Place, Option<Timestamp>), Lack> {
    let fs_group = pod.spec.as_ref().and_then(|s| s.security_context.as_ref()).and_then(|c| c.fs_group);
    if let Some(source) = &volume.empty_dir {
        let path = place(dir, "empty-dir", volume);
        let meta = dir.join("plugins/kubernetes.io~empty-dir").join(&volume.name);
        let memory_bytes = match &source.medium {
            Some(huge) if huge.starts_with("HugePages") => Some(podsync::resources::page_size(pod, huge)?),
            _ => memory_volume_bytes(pod, source.size_limit.as_ref(), &ctx.machine.allocatable),
        };
        plain::empty_dir(source, &path, &meta, &plain::Fresh { fs_group, memory_bytes })?;
        return Ok(((path, false), None));
    }
    if let Some(source) = &volume.host_path {
        return Ok(((plain::host_path(&ctx.turns, source).await?, false), None));
    }
    if claim::is_one(volume) || volume.csi.is_some() {
        return Ok((Box::pin(of_storage(ctx, pod, volume, dir)).await?, None));
    }
    if let Some(source) = &volume.nfs {
        return Ok((Box::pin(nfs::setup(volume, source, &[], dir)).await?, None));
    }
    if let Some(source) = &volume.image {
        return Ok(((image::setup(ctx, pod, volume, source, dir).await?, true), None));
    }
    let Some(projection) = projection::of(volume) else {
        return Err("volume type is not supported on this node".to_owned().into());
    };
    let path = place(dir, projection.plugin, volume);
    let payload = projection::payload(ctx, pod, &volume.name, &projection, facts).await?;
    if projection.in_memory {
        plain::tmpfs(&path, memory_volume_bytes(pod, None, &ctx.machine.allocatable))?;
    }
    // First, or they would be made in a set of files that is replaced.
    for point in nested(pod, &volume.name, false).iter().filter(|point| !payload.files.contains_key(*point)) {
        writer::make_mount_point(&path, point).map_err(plain::describe(&path))?;
    }
    writer::write(&path, &payload.files, fs_group).map_err(|e| format!("failed to write {}: {e}", path.display()))?;
    // A part that is mounted by itself is of one set anyway.
    for point in nested(pod, &volume.name, true) {
        writer::make_mount_point(&path, &point).map_err(plain::describe(&path))?;
    }
    Ok(((path, true), payload.refresh_at))
}

/// Where containers mount something else within a whole volume, or within a part of it.
fn nested(pod: &Pod, volume: &str, in_part: bool) -> Vec<String> {
    let (mut points, place) = (Vec::new(), |mount: &VolumeMount| Path::new("/").join(&mount.mount_path));
    for mounts in spec::init_containers(pod).iter().chain(spec::containers(pod)).flat_map(|c| &c.volume_mounts) {
        for outer in mounts.iter().filter(|mount| mount.name == volume && mount.sub_path.is_some() == in_part) {
            let within =
                mounts.iter().filter_map(|inner| Some(place(inner).strip_prefix(place(outer)).ok()?.to_owned()));
            let part = Path::new(outer.sub_path.as_deref().unwrap_or_default());
            points.extend(
                within
                    .filter(|path| path != Path::new("") && path.iter().all(|part| part != ".."))
                    .map(|path| part.join(path).display().to_string()),
            );
        }
    }
    points
}

/// The API objects whose change makes this pod's volumes stale.
pub fn references(pod: &Pod) -> Vec<Reference> {
    let namespace = spec::namespace(pod);
    let mut all = Vec::new();
    for volume in list(pod) {
        let Some(projection) = projection::of(volume) else { continue };
        for source in &projection.sources {
            let config_map = source.config_map.as_ref().map(|s| (Kind::ConfigMap, Key::new(namespace, &s.name)));
            let secret = source.secret.as_ref().map(|s| (Kind::Secret, Key::new(namespace, &s.name)));
            all.extend(config_map.into_iter().chain(secret));
        }
    }
    all
}

/// Whether a change of the pod itself makes its volumes stale: files of the downward API follow what can change. And
/// with an annotation people have a claim looked at now, not within the minute.
pub fn follow(old: &Pod, new: &Pod) -> bool {
    let (was, is) = (&old.metadata, &new.metadata);
    let changed = was.labels != is.labels || was.annotations != is.annotations;
    let shows_pod = |of: projection::Projection| of.sources.iter().any(|source| source.downward_api.is_some());
    changed && list(new).iter().any(|volume| claim::is_one(volume) || projection::of(volume).is_some_and(shows_pod))
}

/// Gives back what a pod holds of drivers; then removes its directory, and what the runtime keeps for its volumes.
pub async fn remove(ctx: &Context, uid: &str) -> std::io::Result<()> {
    let dir = ctx.settings.pod_dir(uid);
    // These are free for others whatever becomes of the drivers.
    crate::devices::release(&dir).map_err(std::io::Error::other)?;
    // A part of a volume that is still mounted keeps the whole busy.
    let parts = dir.join(sub_path::FOLDER);
    tokio::task::spawn_blocking(move || unmount_below(&parts)).await??;
    // Nor does the disk wait for them, which the pod may have been evicted for.
    let scratch = dir.join("volumes/kubernetes.io~empty-dir");
    let freed = tokio::task::spawn_blocking(move || scratch.exists().then(|| remove_pod_dir(&scratch))).await?;
    if let Some(Err(error)) = freed {
        tracing::warn!(%error, pod = uid, "failed to remove the pod's emptyDir volumes");
    }
    let given_back =
        (Box::pin(csi::release(ctx, uid)).await, Box::pin(crate::devices::claims::release(ctx, uid)).await);
    given_back.0.and(given_back.1).map_err(std::io::Error::other)?;
    let images = image::names(&dir);
    // There may be many files, and a server that is slow to let go.
    tokio::task::spawn_blocking(move || remove_pod_dir(&dir)).await??;
    image::forget(ctx, uid, &images).await;
    Ok(())
}

/// Unmounts and removes a pod's directory. What is mounted below is unmounted first, and if that
/// fails nothing is deleted: another file system could be behind it.
fn remove_pod_dir(dir: &Path) -> std::io::Result<()> {
    unmount_below(dir)?;
    if !mounts_below(dir)?.is_empty() {
        return Err(std::io::Error::other("the pod directory still contains mounts"));
    }
    remove_tree(dir)
}

/// For what a pod has written, if it is there. The standard library recurses, and a deep enough tree would end the kubelet.
fn remove_tree(top: &Path) -> std::io::Result<()> {
    let ended =
        std::process::Command::new("rm").args(["-rf", "--"]).arg(top).stderr(std::process::Stdio::null()).status()?;
    if ended.success() { Ok(()) } else { Err(std::io::Error::other(format!("rm -rf {}: {ended}", top.display()))) }
}

fn unmount_below(dir: &Path) -> std::io::Result<()> {
    let flags = nix::mount::MntFlags::MNT_DETACH | nix::mount::MntFlags::UMOUNT_NOFOLLOW;
    for (top, has_more) in outermost(&mounts_below(dir)?) {
        if has_more {
            // Those within a subPath are copies of the host's own mounts, which would be unmounted with them.
            let apart = nix::mount::MsFlags::MS_PRIVATE | nix::mount::MsFlags::MS_REC;
            nix::mount::mount(None::<&str>, top, None::<&str>, apart, None::<&str>)?;
        }
        match nix::mount::umount2(top, flags) {
            // Below a directory that is bound to itself each mount is listed twice, and both go at once.
            Err(nix::errno::Errno::EINVAL) if mounts_below(top)?.is_empty() => {}
            ended => ended?,
        }
    }
    Ok(())
}

/// The mounts that are within no other, and whether there are others within them.
fn outermost(mounts: &[PathBuf]) -> Vec<(&Path, bool)> {
    let is_within = |inner: &Path, outer: &Path| inner != outer && inner.starts_with(outer);
    let all = || mounts.iter().map(PathBuf::as_path);
    let tops = all().filter(|&mount| !all().any(|other| is_within(mount, other)));
    tops.map(|top| (top, all().any(|other| is_within(other, top)))).collect()
}

/// A path as the kernel's table of mounts has it. What is mounted there is not touched: it may hang.
fn resolved(path: &Path) -> PathBuf {
    let above = path.parent().and_then(|parent| parent.canonicalize().ok());
    above.zip(path.file_name()).map_or_else(|| path.to_owned(), |(above, name)| above.join(name))
}

/// Innermost first. Who cannot read the table must not take that for nothing being mounted.
pub fn mounts_below(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    Ok(listed_below(&std::fs::read("/proc/self/mountinfo")?, &resolved(dir)))
}

/// Whether something else than memory is mounted on a directory. That is not the kubelet's, and may hang.
pub fn is_covered(dir: &Path) -> bool {
    let (table, dir) = (std::fs::read("/proc/self/mountinfo").unwrap_or_default(), resolved(dir));
    let mut lines = table.rsplit(|byte| *byte == b'\n').map(|line| line.split(|byte| *byte == b' '));
    let topmost = lines.find(|fields| fields.clone().nth(4).is_some_and(|point| unescape(point) == dir));
    let kind = topmost.and_then(|fields| fields.skip_while(|field| *field != b"-").nth(1));
    kind.is_some_and(|kind| !matches!(kind, b"tmpfs" | b"hugetlbfs"))
}

/// The table is no text: a pod chooses the names of its subPaths' directories.
fn listed_below(table: &[u8], dir: &Path) -> Vec<PathBuf> {
    let points = table.split(|byte| *byte == b'\n').filter_map(|line| line.split(|byte| *byte == b' ').nth(4));
    points.map(unescape).filter(|point| point.starts_with(dir)).rev().collect()
}

/// mountinfo writes blanks and backslashes as `\040`.
fn unescape(mut bytes: &[u8]) -> PathBuf {
    let mut out = Vec::with_capacity(bytes.len());
    while let [first, rest @ ..] = bytes {
        let digits = rest.get(..3).filter(|_| *first == b'\\').and_then(|digits| str::from_utf8(digits).ok());
        let escaped = digits.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        out.push(escaped.unwrap_or(*first));
        bytes = if escaped.is_some() { &rest[3..] } else { rest };
    }
    <std::ffi::OsString as std::os::unix::ffi::OsStringExt>::from_vec(out).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_was_set_up_stands() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let volume = |source: serde_json::Value| -> Volume { serde_json::from_value(source).expect("a volume") };
        let files = volume(json!({"name": "files", "configMap": {"name": "c"}}));
        assert_eq!(standing(&files, dir.path()), None, "never set up");
        let path = place(dir.path(), "configmap", &files);
        std::fs::create_dir_all(&path).expect("writable");
        assert_eq!(standing(&files, dir.path()), None, "a directory, but nothing in it");
        writer::write(&path, &writer::Files::new(), None).expect("written");
        assert_eq!(standing(&files, dir.path()), Some((path, true)), "without a memory of it");
    }

    #[test]
    fn no_name_and_no_link_hides_a_mount() {
        let table = b"1 0 8:1 /\xff /pods/a/x rw\n2 0 8:1 / /pods/a/x/a\\040b rw\n3 0 8:1 / /pods/ab rw\n";
        assert_eq!(listed_below(table, Path::new("/pods/a")), ["/pods/a/x/a b", "/pods/a/x"].map(PathBuf::from));
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::os::unix::fs::symlink("/", dir.path().join("root")).expect("a link");
        assert_eq!(plain::is_mount(&dir.path().join("root/proc")), Ok(true));
    }

    #[test]
    fn no_tree_is_too_deep() {
        let dir = tempfile::tempdir().expect("a directory");
        let (top, above) = (dir.path().join("top"), dir.path().join("above"));
        std::fs::create_dir(&top).expect("writable");
        for _ in 0..2_000 {
            let wrapped = std::fs::create_dir(&above).and_then(|()| std::fs::rename(&top, above.join("d")));
            wrapped.and_then(|()| std::fs::rename(&above, &top)).expect("writable");
        }
        let removal = std::thread::Builder::new().stack_size(128 << 10).spawn(move || remove_pod_dir(&top));
        removal.expect("a thread").join().expect("no panic").expect("removed");
        assert_eq!(dir.path().read_dir().expect("there").count(), 0);
    }

    #[test]
    fn mounts_within_a_mount_are_not_unmounted_by_themselves() {
        let mounts = ["/p/1/disk/more", "/p/1/disk", "/p/10", "/p/1"].map(PathBuf::from);
        assert_eq!(outermost(&mounts), [(Path::new("/p/10"), false), (Path::new("/p/1"), true)]);
    }
}

//! emptyDir and hostPath volumes.

use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, HostPathVolumeSource};
use kubelet_common::blocking;
use kubelet_common::interrupt::interruptible;
use kubelet_common::keyed_mutex::KeyedMutex;
use nix::mount::MsFlags;

use crate::mounts::{is_mount, path_error};
use crate::volume::Result;

/// The timeout of an operation on a host path. The pod retries afterwards.
const HOST_PATH_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Creates a directory, and returns whether it already existed. An existing one is not accessed, because it may be the
/// mount point of a hung or dead file system.
pub(crate) fn ensure_dir(path: &Path) -> Result<bool> {
    match path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::create_dir(path)) {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(true),
        made => made.map(|()| false).map_err(path_error(path)),
    }
}

/// Creates a directory that other users of the host cannot enter. The files below it have the modes that containers
/// need, and so include world-readable tokens, world-writable directories and any setuid files that pods create.
pub fn create_private_dir(path: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(path.metadata()?.permissions().mode() & !0o007))
}

pub(crate) fn ensure_tmpfs(path: &Path, size_bytes: Option<i64>) -> Result<()> {
    let size = size_bytes.map(|size| format!("size={size}"));
    // Kernels before 6.4 do not support `noswap`.
    mount("tmpfs", path, Some(format!("noswap,{}", size.as_deref().unwrap_or_default())))
        .or_else(|_| mount("tmpfs", path, size))
}

fn mount(kind: &str, path: &Path, options: Option<String>) -> Result<()> {
    std::fs::create_dir_all(path).map_err(path_error(path))?;
    if is_mount(path)? {
        return Ok(());
    }
    let mounted = nix::mount::mount(Some(kind), path, Some(kind), MsFlags::empty(), options.as_deref());
    mounted.map_err(|e| format!("failed to mount {kind} at {}: {e}", path.display()))
}

/// The settings of a new emptyDir.
pub(crate) struct EmptyDirOptions {
    pub fs_group: Option<i64>,
    /// The size of a memory-backed volume, or the page size of a huge page volume.
    pub memory_bytes: Option<i64>,
    /// The directory's mode, instead of the default 0777. `fsGroup` adds its permissions to it.
    pub mode: Option<u32>,
}

/// Creates an emptyDir once per pod, because containers may change its mode and owner afterwards. A marker in `meta`
/// records the creation.
pub(crate) fn empty_dir(
    source: &EmptyDirVolumeSource,
    path: &Path,
    meta: &Path,
    settings: &EmptyDirOptions,
) -> Result<()> {
    let ready = meta.join("ready");
    let medium = source.medium.as_deref().unwrap_or_default();
    // A memory-backed volume is lost when the node reboots.
    let is_intact = || if medium.is_empty() { ensure_dir(path) } else { is_mount(path) };
    if ready.exists() && is_intact()? {
        return Ok(());
    }
    match medium {
        "" => std::fs::create_dir_all(path).map_err(path_error(path))?,
        "Memory" => ensure_tmpfs(path, settings.memory_bytes)?,
        huge if huge.starts_with("HugePages") => {
            mount("hugetlbfs", path, settings.memory_bytes.map(|size| format!("pagesize={size}")))?
        }
        other => return Err(format!("unknown storage medium {other:?}")),
    }
    match settings.mode {
        Some(mode) => set_access(path, settings.fs_group, mode)?,
        None => make_writable(path, settings.fs_group)?,
    }
    std::fs::create_dir_all(meta).and_then(|()| std::fs::write(&ready, "")).map_err(path_error(meta))
}

/// Makes a directory world-writable. With `fs_group`, new files in it belong to that group.
pub(crate) fn make_writable(path: &Path, fs_group: Option<i64>) -> Result<()> {
    let sticky = path.metadata().map_err(path_error(path))?.permissions().mode() & 0o1000;
    set_access(path, fs_group, sticky | 0o777)
}

fn set_access(path: &Path, fs_group: Option<i64>, mode: u32) -> Result<()> {
    let mode = if fs_group.is_some() { mode | 0o2770 } else { mode };
    if let Some(gid) = fs_group.and_then(|gid| u32::try_from(gid).ok()) {
        std::os::unix::fs::chown(path, None, Some(gid)).map_err(path_error(path))?;
    }
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).map_err(path_error(path))
}

/// Runs blocking work on a host path with a timeout, because the path may be on an unreachable file server. A lock per
/// path makes retries hold at most one thread.
pub(crate) async fn run_with_timeout<T: Send + 'static>(
    locks: &KeyedMutex,
    path: &Path,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let done = async {
        let guard = locks.lock(&path.to_string_lossy()).await;
        blocking::spawn(move || (work(), guard).0).await.map_err(|error| error.to_string())?
    };
    let done = interruptible(tokio::time::timeout(HOST_PATH_TIMEOUT, done)).await?;
    done.map_err(|_| format!("timed out accessing the filesystem of {}", path.display()))?
}

pub(crate) async fn host_path(locks: &KeyedMutex, source: &HostPathVolumeSource) -> Result<PathBuf> {
    let own = source.clone();
    run_with_timeout(locks, source.path.as_ref(), move || check_host_path(&own)).await
}

pub(crate) fn check_host_path(source: &HostPathVolumeSource) -> Result<PathBuf> {
    let path = PathBuf::from(&source.path);
    let failed = |what: &str| Err(format!("hostPath type check failed: {} is not a {what}", source.path));
    let found = std::fs::metadata(&path).map(|m| m.file_type()).ok();
    match source.type_.as_deref().unwrap_or_default() {
        "" => {}
        "DirectoryOrCreate" if found.is_none() => {
            std::fs::create_dir_all(&path).map_err(path_error(&path))?;
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).map_err(path_error(&path))?;
        }
        "FileOrCreate" if found.is_none() => {
            std::fs::OpenOptions::new().create(true).append(true).open(&path).map_err(path_error(&path))?;
        }
        "DirectoryOrCreate" | "Directory" if !found.is_some_and(|t| t.is_dir()) => return failed("directory"),
        "FileOrCreate" | "File" if !found.is_some_and(|t| t.is_file()) => return failed("file"),
        "Socket" if !found.is_some_and(|t| t.is_socket()) => return failed("socket file"),
        "CharDevice" if !found.is_some_and(|t| t.is_char_device()) => return failed("character device"),
        "BlockDevice" if !found.is_some_and(|t| t.is_block_device()) => return failed("block device"),
        "DirectoryOrCreate" | "Directory" | "FileOrCreate" | "File" | "Socket" | "CharDevice" | "BlockDevice" => {}
        other => return Err(format!("{other:?} is an invalid volume type")),
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_dir_is_made_once() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (path, meta) = (dir.path().join("volume"), dir.path().join("meta"));
        let setup = || {
            let settings = EmptyDirOptions { fs_group: None, memory_bytes: None, mode: None };
            empty_dir(&EmptyDirVolumeSource::default(), &path, &meta, &settings).expect("set up");
            std::fs::metadata(&path).expect("there").permissions().mode() & 0o7777
        };
        assert_eq!(setup(), 0o777);
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700)).expect("its owner");
        assert_eq!(setup(), 0o700, "what a container made of it stays");
        std::fs::remove_dir(&path).expect("empty");
        assert_eq!(setup(), 0o777, "one that is gone is made again");
    }

    #[tokio::test]
    async fn a_hung_path_blocks_only_one_thread() {
        let (locks, (_leash, hang)) = (KeyedMutex::default(), std::sync::mpsc::channel::<()>());
        let first = run_with_timeout(&locks, "/share".as_ref(), move || Ok(hang.recv().is_ok()));
        let second = run_with_timeout(&locks, "/share".as_ref(), || Ok(true));
        let (first, second) = tokio::join!(biased; first, second);
        assert!(first == Err("timed out accessing the filesystem of /share".into()) && second == first);
        assert_eq!(run_with_timeout(&locks, "/other".as_ref(), || Ok(1)).await, Ok(1));
    }

    #[test]
    fn host_path_types() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(dir.path().join("file"), "").expect("writable");
        let check = |name: &str, type_: &str, expected: std::result::Result<(), &str>| {
            let path = dir.path().join(name).to_string_lossy().into_owned();
            let result = check_host_path(&HostPathVolumeSource { path, type_: Some(type_.into()) });
            match expected {
                Ok(()) => assert!(result.expect("valid").exists(), "{name} {type_}"),
                Err(word) => assert!(result.expect_err("invalid").contains(word), "{name} {type_}"),
            }
        };
        check("file", "File", Ok(()));
        check("file", "Directory", Err("is not a directory"));
        check("missing", "File", Err("is not a file"));
        check("made/dir", "DirectoryOrCreate", Ok(()));
        check("made/file", "FileOrCreate", Ok(()));
        check("file", "Socket", Err("is not a socket file"));
    }

    #[test]
    fn fs_group_adds_its_permissions_to_the_mode() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let own_group = Some(std::os::unix::fs::MetadataExt::gid(&dir.path().metadata().expect("there")).into());
        for (mode, fs_group, expected) in [(0o750, None, 0o750), (0o1777, None, 0o1777), (0o700, own_group, 0o2770)] {
            let [path, meta] = ["volume", "meta"].map(|name| dir.path().join(format!("{name}{mode}")));
            // A kubelet that restarts with the gate off changes nothing.
            for mode in [Some(mode), None] {
                let settings = EmptyDirOptions { fs_group, memory_bytes: None, mode };
                empty_dir(&EmptyDirVolumeSource::default(), &path, &meta, &settings).expect("set up");
                assert_eq!(path.metadata().expect("there").permissions().mode() & 0o7777, expected);
            }
        }
    }
}

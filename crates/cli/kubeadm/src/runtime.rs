//! Inspects the container runtime, loads images into it, and removes its pods.

use std::io::{self, Read, Write as _};
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};

use anyhow::{Context as _, ensure};
use cri::v1::{ListPodSandboxRequest, RemovePodSandboxRequest, StatusRequest, StopPodSandboxRequest, VersionRequest};
use host_setup::system::{self, RUNTIME};
use serde_json::Value;

const CHUNK_BYTES: usize = 64 << 10;
/// The standard CRI sockets of containerd, CRI-O and cri-dockerd, in order of preference.
const SOCKETS: [&str; 3] = ["/run/containerd/containerd.sock", "/run/crio/crio.sock", "/run/cri-dockerd.sock"];

/// Returns the endpoint of the first runtime whose socket exists, or else containerd's. Docker's containerd does not serve
/// CRI, so it is passed over if there is another.
pub fn default_socket() -> String {
    let mut found = Vec::from_iter(SOCKETS.into_iter().filter(|path| Path::new(path).exists()));
    if found.len() > 1 {
        let lacks_cri = |path: &str| version(path).is_err_and(|error| is_unimplemented(&error));
        // The caller may be on an async runtime, which must not block on another.
        let mut lacking = system::in_parallel(found.clone(), lacks_cri).into_iter();
        found.retain(|_| lacking.next() == Some(false));
    }
    format!("unix://{}", found.first().unwrap_or(&SOCKETS[0]))
}

fn is_unimplemented(error: &anyhow::Error) -> bool {
    error.downcast_ref::<cri::Error>().is_some_and(cri::Error::is_unimplemented)
}

/// Returns the missing programs of containerd's default runtime. containerd serves CRI without them, and fails only at
/// the first pod. The list is empty if containerd is not a systemd unit, or does not report its configuration.
pub fn missing_programs(socket: &str) -> anyhow::Result<Vec<String>> {
    let config = configuration(socket)?;
    let Some(dirs) = search_path() else { return Ok(Vec::new()) };
    let is_there = |program: &String| dirs.split(':').any(|dir| Path::new(dir).join(program).is_file());
    Ok(Vec::from_iter(required_programs(&config).into_iter().filter(|program| !is_there(program))))
}

/// The sandbox image, as the runtime reports it, or else from containerd's configuration.
pub fn sandbox_image(socket: &str) -> anyhow::Result<String> {
    match configuration(socket).unwrap_or_default()["sandboxImage"].as_str() {
        Some(image) if !image.is_empty() => Ok(image.to_owned()),
        _ => configured_sandbox_image().map_err(|error| error.context(format!("{socket} reports no sandbox image"))),
    }
}

/// Loads a Docker or OCI image archive, which may be compressed, with the runtime's own client. CRI has no call for this.
pub fn load_image(socket: &str, archive: &Path) -> anyhow::Result<()> {
    load_image_with(socket, archive, |_| ())
}

/// Like [`load_image`], but `inspect` reads the uncompressed archive on its way to the runtime.
pub(crate) fn load_image_with<T: Send>(
    socket: &str,
    archive: &Path,
    inspect: impl FnOnce(&mut dyn Read) -> T + Send,
) -> anyhow::Result<T> {
    let address = socket.trim_start_matches("unix://");
    let (client, args) = match version(socket)?.split(' ').next() {
        Some("cri-o") => ("podman", vec!["load"]),
        Some("docker") => ("docker", vec!["load"]),
        _ => ("ctr", vec!["--address", address, "--namespace", "k8s.io", "images", "import", "-"]),
    };
    let load = |from: Box<dyn Read + Send>| -> anyhow::Result<T> {
        let mut command = Command::new(client);
        let child = command.args(&args).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
        let mut child = child.with_context(|| format!("cannot run {client}: install it"))?;
        let tee = Tee { from, to: child.stdin.take().expect("stdin is piped") };
        let (output, found) = std::thread::scope(|scope| {
            let feeder = scope.spawn(move || {
                let mut input = io::BufReader::with_capacity(CHUNK_BYTES, tee);
                let found = inspect(&mut input);
                // The client reports an incomplete archive itself.
                let _ = io::copy(&mut input, &mut io::sink());
                found
            });
            (child.wait_with_output(), feeder.join().expect("reading an archive does not panic"))
        });
        let output = output?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(found)
    };
    let (mut magic, file) = ([0; 4], std::fs::File::open(archive)?);
    std::fs::File::open(archive)?.read_exact(&mut magic).context("not an image archive")?;
    let decompressor = match magic {
        [0x1f, 0x8b, ..] => "gzip",
        [0xfd, b'7', b'z', b'X'] => "xz",
        [0x28, 0xb5, 0x2f, 0xfd] => "zstd",
        _ => return load(Box::new(file)),
    };
    let child = Command::new(decompressor).arg("-dc").stdin(file).stdout(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("cannot run {decompressor}: install it"))?;
    let loaded = load(Box::new(child.stdout.take().expect("stdout is piped")));
    child.wait()?;
    loaded
}

/// Copies everything that is read to a child process.
struct Tee {
    from: Box<dyn Read + Send>,
    to: ChildStdin,
}

impl Read for Tee {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.from.read(buffer)?;
        // A child that has read enough may exit first. Its status tells whether it failed.
        let _ = self.to.write_all(&buffer[..length]);
        Ok(length)
    }
}

/// The configuration that a running containerd or CRI-O reports. Other runtimes may report null.
fn configuration(socket: &str) -> anyhow::Result<Value> {
    let status = RUNTIME
        .block_on(async { anyhow::Ok(cri::Client::new(socket)?.status(StatusRequest { verbose: true }).await?) })?;
    Ok(status.info.get("config").and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default())
}

/// The directories in which the runtime looks for CNI plugins, if it reports them.
pub fn cni_dirs(socket: &str) -> Vec<String> {
    let cni = &configuration(socket).unwrap_or_default()["cni"];
    let dirs = host_setup::rest::each(&cni["binDirs"]).chain([&cni["binDir"]]).filter_map(Value::as_str);
    dirs.filter(|dir| !dir.is_empty()).map(str::to_owned).collect()
}

/// Whether the runtime reports that it uses the `overlayfs` snapshotter. containerd 2 does not report its snapshotter.
pub fn uses_overlay(socket: &str) -> bool {
    configuration(socket).unwrap_or_default()["containerd"]["snapshotter"] == "overlayfs"
}

/// The directory from which the runtime reads CNI configurations.
pub fn cni_conf_dir(socket: &str) -> String {
    configuration(socket).unwrap_or_default()["cni"]["confDir"].as_str().unwrap_or("/etc/cni/net.d").to_owned()
}

/// Adds the cause and the fix to the error of a containerd that runs without its CRI plugin.
pub fn explain_disabled_cri(error: anyhow::Error) -> anyhow::Error {
    if !is_unimplemented(&error) {
        return error;
    }
    error.context(
        "containerd's CRI plugin is disabled, as in Docker's default configuration: remove \"cri\" from \
         disabled_plugins in /etc/containerd/config.toml and run `systemctl restart containerd`",
    )
}

/// Returns containerd's `PATH` and its own directory, which it also searches for shims.
fn search_path() -> Option<String> {
    let process = system::proc_dir("containerd")?;
    let environment = std::fs::read_to_string(process.join("environ")).ok()?;
    let path = environment.split('\0').find_map(|variable| variable.strip_prefix("PATH="))?;
    Some(format!("{path}:{}", std::fs::read_link(process.join("exe")).ok()?.parent()?.display()))
}

fn required_programs(config: &Value) -> Vec<String> {
    let all = &config["containerd"];
    let runtime = &all["runtimes"][all["defaultRuntimeName"].as_str().unwrap_or_default()];
    if runtime["runtimeType"] != "io.containerd.runc.v2" {
        return Vec::new();
    }
    let named = [(&runtime["runtimePath"], "containerd-shim-runc-v2"), (&runtime["options"]["BinaryName"], "runc")];
    named.map(|(given, default)| given.as_str().filter(|given| !given.is_empty()).unwrap_or(default).to_owned()).into()
}

/// Returns the name and version of the container runtime, separated by a space.
pub fn version(socket: &str) -> anyhow::Result<String> {
    RUNTIME.block_on(async {
        let version = cri::Client::new(socket)?.version(VersionRequest::default()).await?;
        Ok(format!("{} {}", version.runtime_name, version.runtime_version))
    })
}

/// Returns the sandbox image from containerd's configuration, because CRI does not report it. containerd 1 and 2 use
/// different keys.
fn configured_sandbox_image() -> anyhow::Result<String> {
    let dump = system::run("containerd", &["config", "dump"])?;
    let mut settings = dump.lines().filter_map(|line| line.trim().split_once(" = "));
    let (_, image) = settings
        .find(|(name, _)| matches!(*name, "sandbox_image" | "sandbox"))
        .context("no sandbox image found in the output of `containerd config dump`")?;
    Ok(image.trim_matches(['"', '\'']).to_owned())
}

pub fn pull(socket: &str, image: &str) -> anyhow::Result<()> {
    let image = Some(cri::v1::ImageSpec { image: image.to_owned(), ..Default::default() });
    let request = cri::v1::PullImageRequest { image, ..Default::default() };
    RUNTIME.block_on(async { Ok(cri::Client::new(socket)?.pull_image(request).await.map(drop)?) })
}

/// Stops and removes every pod sandbox. A failure does not stop the removal of the others.
pub fn remove_pods(socket: &str) -> anyhow::Result<()> {
    RUNTIME.block_on(async {
        let runtime = cri::Client::new(socket)?;
        // A failure to tear down one sandbox's network must not leave the others running.
        let mut outcome = Ok(());
        for pod in runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await?.items {
            let stopped = runtime.stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id: pod.id.clone() }).await;
            let removed = runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: pod.id }).await;
            outcome = outcome.and(stopped).and(removed).map(drop);
        }
        Ok(outcome?)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_default_runtime_counts_and_only_if_it_is_known() {
        let with = |default: &str| {
            let crun = json!({"runtimeType": "io.containerd.runc.v2", "runtimePath": "", "options": {"BinaryName": "/bin/crun"}});
            let runtimes = json!({"crun": crun, "kata": {"runtimeType": "io.containerd.kata.v2"}});
            required_programs(&json!({"containerd": {"defaultRuntimeName": default, "runtimes": runtimes}}))
        };
        assert_eq!(with("crun"), ["containerd-shim-runc-v2", "/bin/crun"]);
        assert!(with("kata").is_empty() && required_programs(&Value::Null).is_empty());
    }
}

//! `coxswain logs --export`: writes a cluster's logs and state to a directory that can be shared.
//!
//! It copies no keys, kubeconfigs, settings, Secrets or pod specs, and redacts everything that it does copy.

use std::fs::{self, File};
use std::io::{BufReader, BufWriter, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, lchown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::node_layout::POD_LOGS;
use crate::redact::Redactor;
use crate::status::Status;
use crate::{data_dir, host, names, unit};

/// How many directory levels are copied. Container logs are in `POD/CONTAINER/`.
const MAX_DEPTH: usize = 2;

struct Export<'a> {
    dir: &'a Path,
    redactor: Redactor,
    /// The new files and directories, parents first.
    created: Vec<PathBuf>,
    warnings: Vec<String>,
}

/// Exports to a new or empty directory. Returns a warning for each part that was left out.
pub fn run(cluster: &Cluster, dir: &Path) -> anyhow::Result<Vec<String>> {
    let dir = &names::resolve(&std::path::absolute(dir)?);
    let is_free = !dir.exists() || fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none());
    ensure!(is_free, "{} exists and is not an empty directory; export to a new one", dir.display());
    let is_inside = data_dir::entries(&cluster.dir).iter().any(|entry| dir.starts_with(entry));
    ensure!(!is_inside, "{} is inside the cluster's data; export to another directory", dir.display());

    let secrets = list(cluster, "secrets");
    let passwords = cluster.settings.registries.values().filter_map(|registry| registry.password.clone());
    let known =
        Vec::from_iter(secrets.iter().flatten().flat_map(secret_values).chain(passwords.map(String::into_bytes)));
    let mut export = Export { dir, redactor: Redactor::new(&known)?, created: Vec::new(), warnings: Vec::new() };
    let mut status = json!(Status::of(cluster));
    status["version"] = daemon::build_info::version().into();
    export.write_json("status.json", status)?;
    export.copy_logs(&cluster.dir.join("log"), "components".as_ref(), 0)?;
    match secrets {
        Ok(_) => export.export_workloads(cluster)?,
        // Without the Secrets, their values could not be masked.
        Err(error) => export.warnings.push(format!("left out objects and container logs: {error:#}")),
    }
    if let Some(user) = host::sudo_user() {
        export.created.iter().rev().try_for_each(|path| lchown(path, Some(user.uid.into()), Some(user.gid.into())))?;
    }
    Ok(export.warnings)
}

fn list(cluster: &Cluster, resource: &str) -> anyhow::Result<Vec<Value>> {
    unit::running(cluster, "kube-apiserver").context("the API server is not running")?;
    cluster.api()?.list(&format!("/api/v1/{resource}"))
}

/// The confidential values of a Secret.
fn secret_values(secret: &Value) -> impl Iterator<Item = Vec<u8>> {
    let data = secret["data"].as_object().into_iter().flatten();
    data.filter(|(key, _)| !matches!(key.as_str(), "namespace" | "ca.crt" | "tls.crt"))
        .filter_map(|(_, value)| BASE64_STANDARD.decode(value.as_str()?).ok())
}

/// Removes the parts of an object that can hold environment variables and command lines.
fn strip_sensitive_fields(object: &mut Value) {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|field, _| !matches!(field.as_str(), "annotations" | "managedFields"));
    }
    if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
        spec.retain(|field, _| matches!(field.as_str(), "nodeName" | "podCIDRs" | "taints" | "unschedulable"));
    }
}

impl Export<'_> {
    fn export_workloads(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        for resource in ["nodes", "pods", "events"] {
            match list(cluster, resource) {
                Ok(mut objects) => {
                    objects.iter_mut().for_each(strip_sensitive_fields);
                    self.write_json(&format!("{resource}.json"), objects.into())?;
                }
                Err(error) => self.warnings.push(format!("left out {resource}: {error:#}")),
            }
        }
        let containers = Path::new("containers");
        let mut nodes = cluster.nodes().into_iter();
        nodes.try_for_each(|node| {
            self.copy_logs(&node.dir.join(POD_LOGS.on_host), &containers.join(&node.name), MAX_DEPTH)
        })
    }

    fn write_json(&mut self, name: &str, mut value: Value) -> anyhow::Result<()> {
        self.redactor.redact_json(&mut value);
        let written = self.create(name.as_ref())?.write_all(inspect::json_text(&value).as_bytes());
        written.with_context(|| format!("failed to write {name}"))
    }

    /// Copies the log files in a directory, and `depth` levels below it. Does not follow links.
    fn copy_logs(&mut self, from: &Path, to: &Path, depth: usize) -> anyhow::Result<()> {
        // The kubelet may rotate or delete a log at any time.
        for entry in fs::read_dir(from).into_iter().flatten().flatten() {
            let (from, to) = (entry.path(), to.join(entry.file_name()));
            match entry.file_type() {
                Ok(kind) if kind.is_dir() && depth > 0 => self.copy_logs(&from, &to, depth - 1)?,
                Ok(kind) if kind.is_file() => match File::open(&from) {
                    Ok(log) => {
                        self.copy_log(log, &to).with_context(|| format!("failed to export {}", from.display()))?
                    }
                    Err(error) => self.warnings.push(format!("left out {}: {error}", from.display())),
                },
                _ => {}
            }
        }
        Ok(())
    }

    fn copy_log(&mut self, log: File, to: &Path) -> anyhow::Result<()> {
        // Stop at the current length, because a log may grow faster than it is copied.
        let log = (&log).take(log.metadata()?.len());
        let (input, to): (Box<dyn std::io::Read + '_>, _) = match to.extension().and_then(|end| end.to_str()) {
            Some("tmp") => return Ok(()),
            Some("gz") => (Box::new(flate2::read::GzDecoder::new(log)), to.with_extension("txt")),
            _ => (Box::new(log), to.to_owned()),
        };
        let mut output = BufWriter::new(self.create(&to)?);
        self.redactor.copy(BufReader::new(input), &mut output)?;
        Ok(output.flush()?)
    }

    /// Creates a file and its directories, which only their owner can read.
    fn create(&mut self, name: &Path) -> anyhow::Result<File> {
        let path = self.dir.join(name);
        let missing = Vec::from_iter(path.ancestors().take_while(|path| !path.exists()).map(Path::to_owned));
        self.created.extend(missing.into_iter().rev());
        let parent = fs::DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(self.dir));
        let file = parent.and_then(|()| File::options().write(true).create_new(true).mode(0o600).open(&path));
        file.with_context(|| format!("failed to create {}", path.display()))
    }
}

//! `coxswain kubeconfig`: the administrator's kubeconfig under a name that is unique to the cluster.

use std::ffi::CString;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use serde_json::{Value, json};

use crate::catalog::Selector;
use crate::cluster::Cluster;
use crate::{host, start, unit};

const SECTIONS: [&str; 3] = ["clusters", "users", "contexts"];
const WAIT_INTERVAL: Duration = Duration::from_millis(200);

/// The kubeconfig of a cluster. Its cluster, user and context are named `coxswain-NAME`.
pub fn admin_kubeconfig(cluster: &Cluster) -> anyhow::Result<Value> {
    let admin = parse(&host_setup::files::text(cluster.kubeconfig())?)?;
    let name = format!("coxswain-{}", cluster.name);
    Ok(json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": name, "cluster": admin["clusters"][0]["cluster"]}],
        "users": [{"name": name, "user": admin["users"][0]["user"]}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
        "current-context": name,
    }))
}

// The flags of `coxswain kubeconfig` for a cluster in a container.
#[derive(Debug, clap::Args)]
pub struct Access {
    /// URL at which the API server is reached, for example a container's published port [default: $COXSWAIN_SERVER,
    /// or the cluster's own address]
    #[arg(long, value_name = "URL", env = "COXSWAIN_SERVER", hide_env = true, value_parser = parse_server)]
    server: Option<String>,
    /// Wait this long for a cluster that is starting [default without a value: 300]
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "300")]
    wait: Option<u64>,
}

fn parse_server(text: &str) -> Result<String, &'static str> {
    let is_valid = text.starts_with("https://") && url::Url::parse(text).is_ok();
    is_valid.then(|| text.to_owned()).ok_or("expected an HTTPS URL, such as https://127.0.0.1:6443")
}

impl Access {
    /// Like [`admin_kubeconfig`], for the selected cluster and with these flags applied.
    pub fn kubeconfig(self, selector: &Selector) -> anyhow::Result<Value> {
        let (started, is_ready) = (Instant::now(), |it: Cluster| unit::any_running(&it) && start::has_finished(&it));
        while let Some(seconds) = self.wait
            && !Cluster::load(&selector.directory()?)?.is_some_and(is_ready)
        {
            ensure!(started.elapsed().as_secs() < seconds, "the cluster did not start within {seconds} s");
            std::thread::sleep(WAIT_INTERVAL);
        }
        let mut config = admin_kubeconfig(&selector.load()?)?;
        if let Some(server) = self.server {
            let cluster = &mut config["clusters"][0]["cluster"];
            cluster["server"] = server.into();
            // The certificate has this name, whichever address leads to the server.
            cluster["tls-server-name"] = "kubernetes".into();
        }
        Ok(config)
    }
}

fn parse(text: &str) -> anyhow::Result<Value> {
    let documents = host_setup::yaml::documents(text);
    ensure!(documents.len() <= 1, "it has several YAML documents");
    let Some(document) = documents.first() else { return Ok(Value::Null) };
    daemon::config::yaml(document).map_err(|error| anyhow!(daemon::config::yaml_error_message(&error)))
}

/// Merges a kubeconfig into the user's file, and returns the path of that file.
pub fn merge(config: &Value) -> anyhow::Result<PathBuf> {
    let path = user_kubeconfig_path()?.context("HOME is not set; set KUBECONFIG")?;
    merge_file(&path, config).with_context(|| format!("failed to update {}, which is unchanged", path.display()))?;
    Ok(path)
}

/// Removes what [`merge`] added to the user's file. Entries of another cluster with the same name stay.
pub fn remove(config: &Value) -> anyhow::Result<()> {
    let Some(path) = user_kubeconfig_path()? else { return Ok(()) };
    let identity = |entry: &Value| (entry["name"].clone(), entry["cluster"]["certificate-authority-data"].clone());
    let existing = host_setup::files::text(&path).and_then(|text| parse(&text)).unwrap_or_default();
    if !host_setup::rest::each(&existing["clusters"]).any(|entry| identity(entry) == identity(&config["clusters"][0])) {
        return Ok(());
    }
    let name = &config["current-context"];
    update(&path, |mut existing| {
        for section in SECTIONS {
            if let Some(entries) = existing[section].as_array_mut() {
                entries.retain(|entry| entry["name"] != *name);
            }
        }
        if existing["current-context"] == *name {
            existing["current-context"] = "".into();
        }
        Ok(existing)
    })?;
    eprintln!("Removed context {name} from {}.", path.display());
    Ok(())
}

/// Finds the user's kubeconfig file.
///
/// Under sudo, this permanently drops to the calling user, so that the process writes only what that user may write.
fn user_kubeconfig_path() -> anyhow::Result<Option<PathBuf>> {
    let mut home = std::env::home_dir();
    if let Some(user) = host::sudo_user() {
        nix::unistd::initgroups(&CString::new(user.name)?, user.gid)?;
        nix::unistd::setgid(user.gid).and_then(|()| nix::unistd::setuid(user.uid))?;
        home = Some(user.dir);
    }
    let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let listed = Vec::from_iter(std::env::split_paths(&listed).filter(|path| !path.as_os_str().is_empty()));
    // kubectl writes to the same file.
    let path = listed.iter().find(|path| path.exists()).or(listed.last()).cloned();
    Ok(path.or(home.map(|home| home.join(".kube/config"))))
}

fn merge_file(path: &Path, config: &Value) -> anyhow::Result<()> {
    update(path, |existing| merged(existing, config))
}

/// Replaces a kubeconfig file atomically, and keeps its owner. That drops comments, so a file with any is saved first.
fn update(path: &Path, edit: impl FnOnce(Value) -> anyhow::Result<Value>) -> anyhow::Result<()> {
    let file = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let is_clusters = file.ends_with("admin.conf") && file.with_file_name(crate::cluster::RECORD_FILE).exists();
    ensure!(!is_clusters, "it is a cluster's own file; unset KUBECONFIG");
    fs::create_dir_all(file.parent().unwrap_or(&file))?;
    // kubectl takes the same lock.
    let lock = host_setup::files::suffixed(path, "lock");
    fs::File::create_new(&lock).with_context(|| format!("failed to create the lock file {}", lock.display()))?;
    let write = |target: &Path, text: &str| {
        host_setup::files::write_with(target, host_setup::files::PRIVATE, |new| {
            if let Some(old) = file.metadata().ok().filter(|_| host::is_root()) {
                std::os::unix::fs::fchown(&new, Some(old.uid()), Some(old.gid()))?;
            }
            Ok(new.write_all(text.as_bytes())?)
        })
    };
    let updated = host_setup::files::read(&file).map(Option::unwrap_or_default).and_then(|old| {
        let text = serde_saphyr::to_string(&edit(parse(&old)?)?)?;
        // Fewer `#` characters mean that comments were lost, because those inside values are in both texts.
        if old.matches('#').count() > text.matches('#').count() {
            let mut numbered = (1..).map(|number| host_setup::files::suffixed(&file, &format!("{number}.bak")));
            let copy = numbered.find(|copy| copy.symlink_metadata().is_err()).context("no name for a copy is free")?;
            write(&copy, &old)?;
            eprintln!("Saved {} as {}, because its comments are not kept.", path.display(), copy.display());
        }
        write(&file, &text)
    });
    updated.and(host_setup::files::remove(lock))
}

fn merged(mut existing: Value, added: &Value) -> anyhow::Result<Value> {
    let is_config =
        existing.is_null() || existing.is_object() && existing.get("kind").is_none_or(|kind| kind == "Config");
    ensure!(is_config, "it is not a kubeconfig");
    for section in SECTIONS {
        let entries: Option<Vec<Value>> =
            serde_json::from_value(existing[section].take()).map_err(|_| anyhow!("{section} must be a list"))?;
        let (mut entries, mut entry) = (entries.unwrap_or_default(), added[section][0].clone());
        let replaced = entries.iter().position(|old| old["name"] == entry["name"]).map(|at| entries.remove(at));
        if let Some(namespace) = replaced.as_ref().and_then(|old| old["context"].get("namespace")) {
            entry["context"]["namespace"] = namespace.clone();
        }
        entries.push(entry);
        existing[section] = entries.into();
    }
    for field in ["apiVersion", "kind", "current-context"] {
        existing[field] = added[field].clone();
    }
    Ok(existing)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn added() -> Value {
        let entry = json!([{"name": "new"}]);
        json!({"apiVersion": "v1", "kind": "Config", "clusters": entry, "users": entry, "contexts": entry, "current-context": "new"})
    }

    #[test]
    fn other_entries_and_a_link_survive_a_merge() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let (file, link) = (dir.path().join("real"), dir.path().join("config"));
        let user = json!({"name": "prod", "user": {"exec": {"args": ["no", "0123", "1e3", "null", "a: b\n", "1_000", "0x1f"]}}});
        fs::write(&file, format!("\u{feff}users: [{user}]\r\nclusters: null\r\n---\r\n"))?;
        std::os::unix::fs::symlink(&file, &link)?;
        merge_file(&link, &added())?;
        merge_file(&link, &added())?;
        assert_eq!(parse(&fs::read_to_string(&file)?)?["users"], json!([user, {"name": "new"}]));
        assert!(link.is_symlink());
        Ok(())
    }

    #[test]
    fn each_version_with_comments_is_saved() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let file = dir.path().join("config");
        let texts = ["# production\nusers: []\n", "users: [{name: 'a #1'}] # staging\n", "users: [{name: 'a #1'}]\n"];
        for text in texts {
            fs::write(&file, text)?;
            merge_file(&file, &added())?;
            merge_file(&file, &added())?;
        }
        for (name, text) in ["config.1.bak", "config.2.bak"].into_iter().zip(texts) {
            let copy = dir.path().join(name);
            assert_eq!((&*fs::read_to_string(&copy)?, copy.metadata()?.mode() & 0o777), (text, 0o600));
        }
        assert_eq!(fs::read_dir(&dir)?.count(), 3);
        Ok(())
    }

    #[test]
    fn a_file_that_is_not_a_kubeconfig_is_left_unchanged() -> anyhow::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        for text in ["users: [", "notes", "kind: Pod", "users: 3", "a: 1\n---\nb: 2"] {
            fs::write(&file, text)?;
            assert!(merge_file(file.path(), &added()).is_err(), "{text}");
            assert_eq!(fs::read_to_string(&file)?, text);
        }
        Ok(())
    }
}

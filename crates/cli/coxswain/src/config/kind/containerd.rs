//! Translates the registry settings in kind's `containerdConfigPatches`.

use anyhow::anyhow;
use host_setup::registry_syntax;
use host_setup::rest::each;
use serde_json::Value;
use url::Host;

use super::translation::{NOT_MOUNTED_WARNING, Translation, mount_source_of, scalar_text, take_field};
use crate::node_layout::REGISTRIES;
use crate::registries::{self, Registry};

/// The plugins that pull images in versions 2 and 3 of containerd's configuration.
const PLUGINS: [&str; 2] = ["io.containerd.grpc.v1.cri", "io.containerd.cri.v1.images"];

pub fn translate_patch(out: &mut Translation, path: &str, patch: &str) -> anyhow::Result<()> {
    // The parser's snippet is left out, because it could show a password.
    let mut patch: Value =
        toml::from_str(patch).map_err(|error| anyhow!("{path} is not valid TOML: {}", error.message()))?;
    take_field(&mut patch, "/version");
    for plugin in PLUGINS {
        let Some(section) = patch.pointer_mut(&format!("/plugins/{plugin}/registry")) else { continue };
        if section["config_path"] == REGISTRIES.path {
            take_field(section, "/config_path");
        }
        for (host, entry) in registry_entries(section, "mirrors") {
            translate_mirrors(out, path, host, entry);
        }
        for (host, entry) in registry_entries(section, "configs") {
            translate_tls_and_auth(out, path, host, entry);
        }
    }
    out.report_remaining_fields(path, &patch);
    Ok(())
}

/// The entries of a table that name one registry. Wildcards stay in the patch.
fn registry_entries<'a>(section: &'a mut Value, table: &str) -> Vec<(&'a String, &'a mut Value)> {
    let entries = section.get_mut(table).and_then(Value::as_object_mut).into_iter().flatten();
    entries.filter(|(host, _)| registries::validate(host, &Registry::default()).is_ok()).collect()
}

fn translate_mirrors(out: &mut Translation, path: &str, host: &str, entry: &mut Value) {
    let mut urls = Vec::new();
    for (index, url) in each(&take_field(entry, "/endpoint")).map(scalar_text).enumerate() {
        let path = format!("{path} endpoint[{index}] of {host}");
        let is_container = registry_syntax::parse_url(&url)
            .is_some_and(|url| matches!(url.host(), Some(Host::Domain(name)) if !name.contains('.')));
        if registry_syntax::loopback_address(&url).is_some() {
            out.ignore(&path, "a mirror cannot be on the node's own loopback interface");
        } else if is_container {
            out.ignore(
                &path,
                &format!("nodes cannot resolve Docker's container names, and reach {host} as the host does"),
            );
        } else {
            urls.push(if url.contains("://") { url } else { format!("https://{url}") });
        }
    }
    out.file.config.registries.entry(host.to_owned()).or_default().mirrors = urls;
}

fn translate_tls_and_auth(out: &mut Translation, path: &str, host: &str, entry: &mut Value) {
    let skips_verification = take_field(entry, "/tls/insecure_skip_verify") == true;
    let [ca, username, password] = ["/tls/ca_file", "/auth/username", "/auth/password"]
        .map(|pointer| take_field(entry, pointer).as_str().map(str::to_owned));
    let ca_file = ca.as_ref().and_then(|ca| mount_source_of(ca.as_ref(), &out.control_plane_mounts));
    out.ignore_if(ca.is_some() && ca_file.is_none(), &format!("{path} ca_file of {host}"), NOT_MOUNTED_WARNING);
    let registry = out.file.config.registries.entry(host.to_owned()).or_default();
    registry.insecure_skip_verify |= skips_verification;
    registry.ca_file = ca_file.or(registry.ca_file.take());
    registry.username = username.or(registry.username.take());
    registry.password = password.or(registry.password.take());
}

//! The registry settings of a kubeadm cluster: the file that the administrator writes, and the form that is stored.
//!
//! No error of this module quotes a value, because any text of a malformed file may be a password.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use host_setup::files;
use host_setup::registry_syntax as syntax;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use serde_saphyr::granit_parser::{Event, Parser};

/// The name of the entry whose mirrors apply to registries without their own.
const WILDCARD_REGISTRY: &str = "*";
/// Leaves room for suffixes in a file name of 255 bytes.
const MAX_NAME_BYTES: usize = 200;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// An `Option`, because YAML would read a truncated file as an empty map, which removes all settings.
    registries: Option<BTreeMap<String, FileEntry>>,
}

/// The fields of a local cluster's registry, and a client certificate.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct FileEntry {
    mirrors: Option<Vec<String>>,
    username: Option<String>,
    password: Option<String>,
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    insecure: bool,
}

/// One registry or mirror, with the contents of its files.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
struct Entry {
    /// `None` selects the mirrors of `*`.
    mirrors: Option<Vec<String>>,
    username: Option<String>,
    password: Option<String>,
    ca: Option<String>,
    /// A certificate chain, followed by its key.
    client: Option<String>,
    insecure: bool,
}

/// Validated settings. They hold credentials, so they have no `Debug` implementation.
#[derive(Clone, Default, PartialEq)]
pub struct Settings(BTreeMap<String, Entry>);

impl Settings {
    /// Reads the administrator's file, and the certificates and keys that it names relative to its directory.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let dir = path.parent().unwrap_or(path);
        Self::parse(&files::text(path)?, &|file| files::text(dir.join(file)))
            .with_context(|| format!("invalid registries file {}", path.display()))
    }

    pub(super) fn parse(text: &str, read: &dyn Fn(&Path) -> anyhow::Result<String>) -> anyhow::Result<Self> {
        let file: File = daemon::config::yaml(text).map_err(|error| {
            let line = error.location().map(|at| format!("line {}: ", at.line())).unwrap_or_default();
            anyhow!("{line}{}", describe(error.without_snippet()))
        })?;
        let pem = |path: Option<PathBuf>| {
            let text = path.map(|path| read(&path)).transpose()?;
            anyhow::Ok(text.map(|text| format!("{}\n", text.trim_end())))
        };
        let entry = |name: &str, given: FileEntry| {
            validate_name(name)?;
            let FileEntry { mirrors, username, password, ca_file, cert_file, key_file, insecure } = given;
            ensure!(cert_file.is_some() == key_file.is_some(), "registry {name} needs both certFile and keyFile");
            let client = pem(cert_file)?.zip(pem(key_file)?).map(|(chain, key)| chain + &key);
            let entry = Entry { mirrors, username, password, ca: pem(ca_file)?, client, insecure };
            validate(name, &entry).map(|()| entry)
        };
        let mut entries = BTreeMap::new();
        for (name, given) in
            file.registries.context("`registries` has no entries: to remove all, write `registries: {}`")?
        {
            let entry = entry(&name, given).with_context(|| format!("line {}", line_of(text, &name)))?;
            entries.insert(name, entry);
        }
        Ok(Self(entries))
    }

    /// Reads the stored form. It is validated again, because anyone who can write the Secret controls it.
    pub(super) fn decode(json: &[u8]) -> anyhow::Result<Self> {
        let entries: BTreeMap<String, Entry> = serde_json::from_slice(json).ok().context("it has an unknown format")?;
        entries.iter().try_for_each(|(name, entry)| validate(name, entry))?;
        Ok(Self(entries))
    }

    pub(super) fn encode(&self) -> String {
        serde_json::json!(self.0).to_string()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each host that has credentials, with its username and password.
    pub(super) fn logins(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        self.0
            .iter()
            .filter_map(|(name, entry)| Some((&**name, entry.username.as_deref()?, entry.password.as_deref()?)))
    }

    /// The CA bundles and client certificates, by file name.
    pub(super) fn tls_files(&self) -> BTreeMap<String, &str> {
        let all = self.0.iter().flat_map(|(name, entry)| [(name, "ca", &entry.ca), (name, "client", &entry.client)]);
        all.filter_map(|(name, kind, pem)| Some((format!("{name}.{kind}.pem"), pem.as_deref()?))).collect()
    }

    /// Each `hosts.toml`, by the name of its directory. They expect [`Self::tls_files`] in `tls_dir`.
    pub(super) fn hosts_files(&self, tls_dir: &Path) -> BTreeMap<&str, String> {
        let tls = |name: &str| {
            let entry = self.0.get(name).filter(|_| name != WILDCARD_REGISTRY)?;
            let line = |kind: &str| {
                format!("{kind} = {}\n", syntax::quote(&tls_dir.join(format!("{name}.{kind}.pem")).to_string_lossy()))
            };
            let lines = [
                entry.insecure.then(|| "skip_verify = true\n".to_owned()),
                entry.ca.as_ref().map(|_| line("ca")),
                entry.client.as_ref().map(|_| line("client")),
            ];
            Some(lines.into_iter().flatten().collect::<String>())
        };
        let default = self.0.get(WILDCARD_REGISTRY).and_then(|entry| entry.mirrors.as_ref());
        let mut all = BTreeMap::new();
        for (name, entry) in &self.0 {
            let mirrors = entry.mirrors.as_ref().or(default).into_iter().flatten();
            let mirrors = Vec::from_iter(mirrors.map(|url| self.normalize_mirror_url(url)));
            let host = Some(name.as_str()).filter(|name| *name != WILDCARD_REGISTRY);
            all.insert(host.unwrap_or("_default"), syntax::hosts_toml(host, &mirrors, entry.insecure, &tls));
        }
        all
    }

    /// Drops a default port and capitals from a mirror's host, unless an entry has that spelling.
    fn normalize_mirror_url(&self, url: &str) -> String {
        let normalized = syntax::parse_url(url).filter(|_| !self.0.contains_key(syntax::raw_host_port(url)));
        normalized.as_ref().map_or(url, |url| url.as_str()).trim_end_matches('/').to_owned()
    }

    /// Describes each entry on one line, without its credentials.
    pub(super) fn summary(&self) -> Vec<String> {
        let describe = |(name, entry): (&String, &Entry)| {
            let mirrors = entry.mirrors.iter().flatten().map(|url| format!("mirror {url}"));
            let others = [
                entry.password.as_ref().map(|_| "credentials"),
                entry.ca.as_ref().map(|_| "CA"),
                entry.client.as_ref().map(|_| "client certificate"),
                entry.insecure.then_some("insecure"),
            ];
            let parts = Vec::from_iter(mirrors.chain(others.into_iter().flatten().map(str::to_owned)));
            format!("{name}: {}", if parts.is_empty() { "no settings".to_owned() } else { parts.join(", ") })
        };
        self.0.iter().map(describe).collect()
    }
}

/// Names the cause of a decoding error without any text of the file.
fn describe(error: &serde_saphyr::Error) -> &'static str {
    use serde_saphyr::Error::{
        ExternalMessage, InvalidScalar, Message, MultipleDocuments, SerdeUnknownField, UnknownAnchor,
    };
    match error {
        Message { msg, .. } if msg.contains(daemon::config::REPEATED_KEY) => "a key is repeated",
        SerdeUnknownField { .. } => {
            "unknown field: under `registries:`, each HOST[:PORT] or \"*\" has only mirrors, username, password, caFile, \
             certFile, keyFile and insecure"
        }
        ExternalMessage { .. } | UnknownAnchor { .. } => {
            "invalid YAML: indent with spaces, and quote \"*\" and passwords"
        }
        MultipleDocuments { .. } => "the file has more than one YAML document",
        InvalidScalar { .. } => "insecure must be true or false",
        _ => {
            "wrong type: `registries` and each of its entries are maps, mirrors is a list, and other fields are single values"
        }
    }
}

/// Returns the number of the first line on which `key` is a scalar.
fn line_of(text: &str, key: &str) -> usize {
    let mut events = Parser::new_from_str(text).map_while(Result::ok);
    events
        .find(|(event, _)| matches!(event, Event::Scalar { value, .. } if value == key))
        .map_or(1, |(_, at)| at.start.line())
}

fn validate_name(name: &str) -> anyhow::Result<()> {
    ensure!(name.len() <= MAX_NAME_BYTES, "a registry name has more than {MAX_NAME_BYTES} characters");
    if name == WILDCARD_REGISTRY { Ok(()) } else { syntax::validate_name(name) }
}

fn validate(name: &str, entry: &Entry) -> anyhow::Result<()> {
    validate_name(name)?;
    if name == WILDCARD_REGISTRY {
        let only_mirrors = Entry { mirrors: entry.mirrors.clone().filter(|all| !all.is_empty()), ..Entry::default() };
        ensure!(
            entry.mirrors.is_some() && *entry == only_mirrors,
            "\"*\" needs mirrors and accepts nothing else: set credentials and CAs under the mirror's HOST[:PORT]"
        );
    }
    for mirror in entry.mirrors.iter().flatten() {
        syntax::validate_mirror(name, mirror)?;
        // URL parsers disagree about the host of anything else.
        let is_plain = mirror.chars().all(|c| c.is_ascii_alphanumeric() || "-._~:/[]".contains(c))
            && ["http://", "https://"].iter().any(|scheme| mirror.starts_with(scheme))
            && !syntax::raw_host_port(mirror).is_empty();
        ensure!(is_plain, "each mirror of {name} must have the form http[s]://HOST[:PORT][/PATH]");
    }
    ensure!(entry.username.is_some() == entry.password.is_some(), "registry {name} needs both username and password");
    ensure!(
        entry.username.iter().chain(&entry.password).all(|text| !text.is_empty() && !text.contains('\u{7f}')),
        "the username or password of registry {name} is empty or contains a DEL character"
    );
    let has_certificates = |pem: &String| {
        let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        parsed.is_ok_and(|all| !all.is_empty())
    };
    ensure!(entry.ca.iter().all(has_certificates), "caFile of registry {name} must contain PEM certificates");
    ensure!(
        entry.client.iter().all(|pem| has_certificates(pem) && PrivateKeyDer::from_pem_slice(pem.as_bytes()).is_ok()),
        "certFile and keyFile of registry {name} must contain a PEM certificate and an unencrypted PEM key"
    );
    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;
    use rand::{RngExt as _, SeedableRng as _};
    use serde_json::json;

    use super::*;

    /// A file that is named `KIND` has one PEM block of that kind.
    pub fn parse(entries: &str) -> anyhow::Result<Settings> {
        let pem = |kind: &Path| Ok(format!("-----BEGIN {0}-----\nAAAA\n-----END {0}-----", kind.display()));
        Settings::parse(&format!("registries: {{{entries}}}"), &pem)
    }

    /// Text with the characters that matter in paths, URLs and TOML.
    pub fn awkward_text(rng: &mut StdRng) -> String {
        let pieces =
            ["a", "b.c", ":1", "..", "/", "\"", "'", "\\", "\n", "\r", "[x]", "#", "*", "@", "\0", "\u{7f}", "é"];
        (0..rng.random_range(0..4)).map(|_| *pieces.choose(rng).expect("not empty")).collect()
    }

    #[test]
    fn errors_name_the_problem_and_no_password() {
        for (entries, expected) in [
            ("'../x': {}", "invalid registry"),
            ("_default: {}", "invalid registry"),
            ("'me:sesame@a.test': {}", "invalid registry"),
            ("a.test: {password: sesame}", "both username and password"),
            ("a.test: {username: me, password: ''}", "is empty"),
            ("a.test: {username: me, password: open,sesame}", "line 1: unknown field"),
            ("a.test: {username: me, password: *sesame}", "line 1: invalid YAML"),
            ("a.test: {insecure: sesame}", "line 1: insecure must be"),
            ("a.test: {mirrors: sesame}", "line 1: wrong type"),
            ("a.test: {},\n  b.test: {username: me}", "line 2: registry b.test needs both"),
            ("a.test: {}, a.test: {}", "a key is repeated"),
            ("a.test: {mirrors: ['https://:sesame@m.test']}", "without credentials"),
            ("a.test: {mirrors: ['https://m.test/?sesame']}", "must have the form"),
            ("a.test: {mirrors: [m.test]}", "http:// or https://"),
            ("a.test: {caFile: PRIVATE KEY}", "PEM certificates"),
            ("a.test: {certFile: CERTIFICATE}", "both certFile and keyFile"),
            ("a.test: {certFile: CERTIFICATE, keyFile: ENCRYPTED PRIVATE KEY}", "unencrypted"),
            ("'*': {mirrors: []}", "needs mirrors"),
            ("'*': {mirrors: ['https://m.test'], username: me, password: sesame}", "accepts nothing else"),
        ] {
            let error = format!("{:#}", parse(entries).err().expect(entries));
            assert!(error.contains(expected) && !error.contains("sesame"), "{entries}: {error}");
        }
    }

    #[test]
    fn a_truncated_file_does_not_remove_the_settings() {
        for text in ["", "# registries\n", "registries:\n"] {
            assert!(Settings::parse(text, &|_| Ok(String::new())).is_err(), "{text:?}");
        }
        assert!(parse("").expect("valid").is_empty());
    }

    #[test]
    fn the_default_mirror_serves_registries_without_their_own_and_keeps_its_tls_settings() -> anyhow::Result<()> {
        let settings = parse(
            "'*': {mirrors: ['https://M.test:443/v2/all/']}, a.test: {insecure: true}, b.test: {mirrors: []},
            m.test: {caFile: CERTIFICATE, certFile: CERTIFICATE, keyFile: PRIVATE KEY, username: me, password: sesame}",
        )?;
        let files = settings.hosts_files("/tls".as_ref());
        let mirror = "\n[host.\"https://m.test/v2/all\"]\ncapabilities = [\"pull\", \"resolve\"]\noverride_path = true\n\
            ca = \"/tls/m.test.ca.pem\"\nclient = \"/tls/m.test.client.pem\"\n";
        assert_eq!(files["_default"], mirror);
        assert!(files["a.test"].contains(&format!("{mirror}\n[host.\"https://a.test\"]")), "{}", files["a.test"]);
        assert!(!files["b.test"].contains("m.test"));
        assert_eq!(Vec::from_iter(settings.tls_files().into_keys()), ["m.test.ca.pem", "m.test.client.pem"]);
        assert!(!files.into_values().chain(settings.summary()).any(|text| text.contains("sesame")));
        Ok(())
    }

    #[test]
    fn accepted_secrets_give_plain_file_names_and_valid_toml() {
        let mut accepted = 0;
        for seed in 0..3000 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let stored = json!({awkward_text(rng): {"mirrors": [format!("https://m{}", awkward_text(rng))]}});
            let Ok(settings) = Settings::decode(stored.to_string().as_bytes()) else { continue };
            accepted += 1;
            assert!(Settings::decode(settings.encode().as_bytes()).is_ok_and(|again| again == settings), "seed {seed}");
            for (name, text) in settings.hosts_files("/tls".as_ref()) {
                assert_eq!(Path::new(name).file_name(), Some(name.as_ref()), "seed {seed}");
                let parsed: toml::Table = toml::from_str(&text).expect("valid TOML");
                assert!(parsed.keys().all(|key| key == "server" || key == "host"), "seed {seed}");
            }
        }
        assert!(accepted > 30, "{accepted}");
    }
}

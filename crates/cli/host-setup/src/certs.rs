//! Creates missing certificates and kubeconfigs, renews those that are due, and keeps valid ones. It never replaces a
//! CA.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use jiff::{SignedDuration, Timestamp};
use pki::authority::{AUTHORITY_LIFETIME, LEAF_LIFETIME};
use pki::key::Algorithm;
use pki::layout::{self, Ca, Certificate, Cluster, Kubeconfig};
use pki::{Authority, CertAndKey, CertificateInfo, Leaf, inspect};

use crate::files::{self, PRIVATE, PUBLIC_MODE, suffixed};

/// The largest error of a clock that mistakes local time for UTC.
pub const TIME_ZONE_ERROR: SignedDuration = SignedDuration::from_hours(26);
/// 2026-01-01, which precedes the first release. A clock that shows an earlier time is certainly wrong.
const EARLIEST_PLAUSIBLE_TIME: Timestamp = Timestamp::constant(1_767_225_600, 0);

/// The directories of certificates and kubeconfigs.
#[derive(Clone, Debug)]
pub struct Dirs {
    /// Certificates and keys: `/etc/kubernetes/pki`.
    pub certs: PathBuf,
    /// Kubeconfigs: `/etc/kubernetes`.
    pub kubeconfigs: PathBuf,
}

/// When an existing leaf certificate is reissued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalPolicy {
    /// When three fifths of its lifetime have passed, or it no longer matches the configuration.
    Due,
    /// On every call.
    Always,
}

/// The certificates and kubeconfigs that one host needs.
#[derive(Clone, Debug)]
pub struct RequiredCredentials {
    /// The directories of the files.
    pub dirs: Dirs,
    /// The cluster's name in kubeconfigs.
    pub cluster: String,
    /// The API server's URL in kubeconfigs.
    pub server: String,
    /// Other API servers to fail over to.
    pub others: Vec<SocketAddr>,
    /// Whether this host's clock is known to agree with the signer's. If so, a certificate that is not valid yet was
    /// issued while that clock was ahead.
    pub has_signer_clock: bool,
    /// The kubeconfigs to write.
    pub kubeconfigs: Vec<Kubeconfig>,
    /// The certificates to write.
    pub certificates: Vec<Certificate>,
}

/// Issues a leaf certificate, with a CA's key or through a CSR.
pub(crate) type IssueCertificate<'a> = &'a dyn Fn(Ca, &Leaf) -> anyhow::Result<CertAndKey>;

impl RequiredCredentials {
    /// Adds the files that it writes to `written`. Kubeconfigs come first, because the node's own is used to request
    /// the rest.
    pub fn ensure(
        &self,
        issue: IssueCertificate<'_>,
        renew: RenewalPolicy,
        now: Timestamp,
        written: &mut Vec<PathBuf>,
    ) -> anyhow::Result<()> {
        let bundle = |ca: Ca| files::text(suffixed(&self.dirs.certs.join(ca.path()), "crt"));
        let kept = |pair: Option<CertAndKey>, leaf, bundle: &str| {
            pair.filter(|pair| {
                renew == RenewalPolicy::Due && is_reusable(pair, leaf, bundle, now, self.has_signer_clock)
            })
        };
        // A failure to renew one must not let the others expire.
        let mut outcomes = Vec::from_iter(self.kubeconfigs.iter().map(|Kubeconfig { file, leaf }| {
            let (path, bundle) = (self.dirs.kubeconfigs.join(file), bundle(Ca::Cluster)?);
            let pair = match kept(files::read_lossy(&path)?.and_then(|text| embedded(&text)), leaf, &bundle) {
                Some(pair) => pair,
                None => issue(Ca::Cluster, leaf)
                    .with_context(|| format!("cannot issue the client certificate for {file}"))?,
            };
            let text = pki::kubeconfig::render_with_fallbacks(
                &self.cluster,
                &self.server,
                &self.others,
                &bundle,
                &leaf.common_name,
                &pair,
            );
            written.extend(files::write_if_changed(&path, &text, PRIVATE)?.then_some(path));
            Ok(())
        }));
        outcomes.extend(self.certificates.iter().map(|Certificate { path, ca, leaf }| {
            let base = self.dirs.certs.join(path);
            // If its key is missing, the certificate is reissued with the same SANs.
            let key_pem = files::read_lossy(&suffixed(&base, "key"))?.unwrap_or_default();
            let old = files::read_lossy(&suffixed(&base, "crt"))?.map(|cert_pem| CertAndKey { cert_pem, key_pem });
            if kept(old.clone(), leaf, &bundle(*ca)?).is_none() {
                let leaf = with_sans_of(old.filter(|_| path == "apiserver"), leaf);
                write_pair(&base, &issue(*ca, &leaf).with_context(|| format!("cannot issue certificate {path}"))?)?;
                written.push(suffixed(&base, "crt"));
            }
            Ok(())
        }));
        outcomes.into_iter().collect()
    }
}

/// Returns the canonical form of an IP address or a DNS name.
pub fn canonical_san(name: &str) -> String {
    name.parse::<IpAddr>().map_or_else(|_| name.to_ascii_lowercase(), |address| address.to_string())
}

/// Whether a certificate for `given` is valid for `name`. A wildcard matches one label.
pub fn san_matches(given: &str, name: &str) -> bool {
    let (given, name) = (canonical_san(given), canonical_san(name));
    given == name || name.split_once('.').is_some_and(|(_, parent)| given.strip_prefix("*.") == Some(parent))
}

/// Keeps the SANs of the old certificate, as upstream does. A name that `init phase certs` added is not in the
/// configuration.
fn with_sans_of(old: Option<CertAndKey>, leaf: &Leaf) -> Leaf {
    let had = old.and_then(|old| inspect::facts(&old.cert_pem).ok()).into_iter().flat_map(|facts| facts.names);
    let mut seen = BTreeSet::new();
    Leaf {
        names: leaf.names.iter().cloned().chain(had).filter(|name| seen.insert(canonical_san(name))).collect(),
        ..leaf.clone()
    }
}

/// Returns a function that signs with the CA keys in `dirs`, and generates keys of this type.
pub fn signer(
    dirs: &Dirs,
    algorithm: Algorithm,
    lifetime: SignedDuration,
    now: Timestamp,
) -> impl Fn(Ca, &Leaf) -> anyhow::Result<CertAndKey> + use<> {
    let certs = dirs.certs.clone();
    move |ca, leaf| Ok(load_ca(&certs, ca, now)?.with_key_algorithm(algorithm).issue_for(leaf, lifetime, now)?)
}

/// Loads a CA and its key. Fails if it is missing or not valid at `now`.
pub fn load_ca(certs: &Path, ca: Ca, now: Timestamp) -> anyhow::Result<Authority> {
    let base = certs.join(ca.path());
    let name = format!("CA certificate {}.crt", base.display());
    let pair =
        read_pair(&base)?.with_context(|| format!("{name} is missing: run `kubeadm init phase certs all` first"))?;
    let authority = Authority::load(&pair).context(name.clone())?;
    let facts = inspect::facts(authority.cert_pem())?;
    if facts.expired(now) {
        bail!("{name} has expired and must be replaced manually");
    }
    // Certificates that are signed now would replace good ones, and have expired once the clock is right.
    if now < facts.not_before {
        bail!(
            "{name} is not valid before {}, and this host's clock says {now:.0}: correct the clock or, if it is \
             right, run `kubeadm certs renew all`",
            facts.not_before
        );
    }
    Ok(authority)
}

/// Makes the CAs valid from `now` if they start up to `limit` later, and adds their files to `written`.
///
/// Either the clock was ahead when they were created, or it is behind now. `limit` is how far the caller trusts it.
pub fn redate_cas(
    certs: &Path,
    limit: SignedDuration,
    now: Timestamp,
    written: &mut Vec<PathBuf>,
) -> anyhow::Result<()> {
    for ca in Ca::ALL.into_iter().filter(|_| now >= EARLIEST_PLAUSIBLE_TIME) {
        // Whatever needs a missing or damaged CA reports it.
        let Ok(Some(pair)) = read_pair(&certs.join(ca.path())) else { continue };
        let Ok(authority) = Authority::load(&pair) else { continue };
        let ahead = inspect::facts(authority.cert_pem())?.not_before.duration_since(now);
        if ahead.is_positive() && ahead <= limit {
            let path = suffixed(&certs.join(ca.path()), "crt");
            let redated = authority.valid_from(now);
            let redated =
                redated.with_context(|| format!("{} is not valid yet, and cannot be reissued", path.display()))?;
            files::write(&path, &pair.cert_pem.replace(authority.cert_pem(), &redated), PUBLIC_MODE)?;
            written.push(path);
        }
    }
    Ok(())
}

/// Creates the CAs that are missing, and returns the files written.
pub fn ensure_cas(
    dirs: &Dirs,
    all: &[Ca],
    algorithm: Algorithm,
    lifetime: SignedDuration,
    now: Timestamp,
) -> anyhow::Result<Vec<PathBuf>> {
    let mut written = Vec::new();
    for ca in all {
        let base = dirs.certs.join(ca.path());
        if read_pair(&base)?.is_none() {
            let (cert, key) = (suffixed(&base, "crt"), suffixed(&base, "key"));
            if key.exists() {
                bail!("{} exists, but its certificate {} is missing", key.display(), cert.display());
            }
            write_pair(&base, &Authority::create_with(ca.common_name(), algorithm, lifetime, now)?)?;
            written.push(cert);
        }
    }
    Ok(written)
}

/// Converts a certificate's path below the directory to the name that upstream's commands use.
pub fn upstream_name(path: &str) -> String {
    path.replace('/', "-")
}

/// Ensures the CAs, ServiceAccount keys, certificates and kubeconfigs of a local cluster. Returns the files written.
pub fn ensure_all(dirs: &Dirs, cluster: &Cluster, now: Timestamp) -> anyhow::Result<Vec<PathBuf>> {
    let mut written = ensure_cas(dirs, &Ca::ALL, Algorithm::default(), AUTHORITY_LIFETIME, now)?;
    // A user starts a local cluster on a machine that is in use, and so has the right time.
    redate_cas(&dirs.certs, SignedDuration::MAX, now, &mut written)?;
    service_account_keys(dirs, Algorithm::default(), &mut written)?;
    let wanted = RequiredCredentials {
        dirs: dirs.clone(),
        cluster: cluster.name.clone(),
        server: cluster.server.clone(),
        others: Vec::new(),
        has_signer_clock: true,
        kubeconfigs: layout::kubeconfigs(cluster),
        certificates: layout::certificates(cluster),
    };
    wanted.ensure(&signer(dirs, Algorithm::default(), LEAF_LIFETIME, now), RenewalPolicy::Due, now, &mut written)?;
    Ok(written)
}

/// One line of `certs check-expiration`.
#[derive(Debug)]
pub struct Expiration {
    /// The certificate's path below the directory without its extension, or the kubeconfig's file name.
    pub name: String,
    /// The subject and validity of the certificate.
    pub facts: CertificateInfo,
}

impl Expiration {
    /// Whether this is one of the cluster's CAs.
    pub fn is_ca(&self) -> bool {
        Ca::ALL.iter().any(|ca| ca.path() == self.name)
    }
}

/// Lists every certificate below the directory and in a kubeconfig, CAs first.
pub fn expirations(dirs: &Dirs) -> anyhow::Result<Vec<Expiration>> {
    std::fs::read_dir(&dirs.certs).with_context(|| format!("cannot read {}", dirs.certs.display()))?;
    each_expiration(dirs).into_iter().collect()
}

/// Like [`expirations`], with a result for each file, so that an unreadable one does not hide the others.
pub fn each_expiration(dirs: &Dirs) -> Vec<anyhow::Result<Expiration>> {
    let entries = [dirs.certs.clone(), dirs.certs.join("etcd"), dirs.kubeconfigs.clone()]
        .into_iter()
        .flat_map(std::fs::read_dir)
        .flatten()
        .flatten();
    let mut all = Vec::from_iter(entries.filter_map(|entry| expiration(dirs, &entry.path()).transpose()));
    all.sort_by_key(|one| one.as_ref().ok().map(|one| (!one.is_ca(), one.name.clone())));
    all
}

fn expiration(dirs: &Dirs, path: &Path) -> anyhow::Result<Option<Expiration>> {
    let (pem, name) = match path.extension().and_then(|extension| extension.to_str()) {
        Some("crt") => (files::read(path)?, path.strip_prefix(&dirs.certs).unwrap_or(path).with_extension("")),
        Some("conf") => {
            (embedded(&files::text(path)?).map(|pair| pair.cert_pem), path.file_name().unwrap_or_default().into())
        }
        _ => return Ok(None),
    };
    let Some(pem) = pem else { return Ok(None) };
    let facts = inspect::facts(&pem).with_context(|| path.display().to_string())?;
    Ok(Some(Expiration { name: name.display().to_string(), facts }))
}

/// Whether an existing certificate can be kept. It must be signed by the first CA of the bundle.
fn is_reusable(pair: &CertAndKey, leaf: &Leaf, bundle: &str, now: Timestamp, has_signer_clock: bool) -> bool {
    let Ok(facts) = inspect::facts(&pair.cert_pem) else { return false };
    let set = |names: &[String]| names.iter().map(|name| canonical_san(name)).collect::<BTreeSet<_>>();
    facts.common_name == leaf.common_name
        && facts.organizations.first() == leaf.organization.as_ref()
        && set(&leaf.names).is_subset(&set(&facts.names))
        && !facts.renewal_due(now)
        && (!has_signer_clock || facts.not_before <= now)
        && facts.is_signed_by(bundle)
        && key_matches(pair)
        && ![&pair.cert_pem, &pair.key_pem].iter().any(|text| text.contains(char::REPLACEMENT_CHARACTER))
}

/// Whether the key matches the certificate. A pair that cannot be parsed here is useless to the daemons too.
pub fn key_matches(pair: &CertAndKey) -> bool {
    pki::key::pkcs8(pair.key_pem.as_bytes()).is_ok() && pair.is_matched()
}

/// Creates the ServiceAccount signing key pair if it is missing, and then adds the key to `written`.
pub fn service_account_keys(dirs: &Dirs, algorithm: Algorithm, written: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    let (key, public) = (dirs.certs.join("sa.key"), dirs.certs.join("sa.pub"));
    if files::read(&key)?.is_some() {
        anyhow::ensure!(
            public.exists(),
            "{1} is missing: recreate it with `openssl pkey -pubout -in {0} -out {1}`",
            key.display(),
            public.display()
        );
        return Ok(());
    }
    let (private_pem, public_pem) = pki::authority::service_account_keys_with(algorithm)?;
    files::write(&public, &public_pem, PUBLIC_MODE)?;
    files::write(&key, &private_pem, PRIVATE)?;
    written.push(key);
    Ok(())
}

/// Reads a certificate and its key. A certificate without its key is an error. A key alone is left by an interrupted
/// run, and counts as missing.
pub fn read_pair(base: &Path) -> anyhow::Result<Option<CertAndKey>> {
    let (cert, key) = (suffixed(base, "crt"), suffixed(base, "key"));
    match (files::read(&cert)?, files::read(&key)?) {
        (Some(cert_pem), Some(key_pem)) => Ok(Some(CertAndKey { cert_pem, key_pem })),
        (None, _) => Ok(None),
        (Some(_), None) => bail!("{} exists, but its key {} is missing", cert.display(), key.display()),
    }
}

fn write_pair(base: &Path, pair: &CertAndKey) -> anyhow::Result<()> {
    files::write(&suffixed(base, "key"), &pair.key_pem, PRIVATE)?;
    files::write(&suffixed(base, "crt"), &pair.cert_pem, PUBLIC_MODE)
}

/// Returns the decoded value of a base64 field of the first cluster or user in a kubeconfig that has it.
pub fn data(kubeconfig: &str, name: &str) -> Option<String> {
    let (config, field): (serde_json::Value, _) = (daemon::config::yaml(kubeconfig).ok()?, format!("{name}-data"));
    let in_list = |kind: &str| config[format!("{kind}s")].as_array()?.iter().find_map(|it| it[kind][&field].as_str());
    String::from_utf8(gosyntax::base64(in_list("cluster").or_else(|| in_list("user"))?).ok()?).ok()
}

/// Returns the client certificate and key that a kubeconfig embeds.
pub fn embedded(kubeconfig: &str) -> Option<CertAndKey> {
    Some(CertAndKey { cert_pem: data(kubeconfig, "client-certificate")?, key_pem: data(kubeconfig, "client-key")? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn cluster() -> Cluster {
        Cluster {
            name: "kubernetes".into(),
            server: "https://10.0.0.1:6443".into(),
            advertise_address: [10, 0, 0, 1].into(),
            service_address: [10, 96, 0, 1].into(),
            domain: "cluster.local".into(),
            extra_names: vec![],
            host: "cp".into(),
            nodes: vec![],
        }
    }

    fn ensure(dirs: &Dirs, cluster: &Cluster, now: Timestamp) -> Vec<String> {
        let written = ensure_all(dirs, cluster, now).expect("certificates and kubeconfigs");
        written.iter().map(|p| p.file_name().expect("a file").to_string_lossy().into_owned()).collect()
    }

    #[test]
    fn valid_certificates_are_kept_and_due_ones_are_renewed() {
        let dir = tempfile::tempdir().expect("temp dir");
        let dirs = Dirs { certs: dir.path().join("pki"), kubeconfigs: dir.path().to_owned() };
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a date");
        assert!(ensure(&dirs, &cluster(), now).contains(&"admin.conf".to_owned()));
        assert_eq!(ensure(&dirs, &cluster(), now), Vec::<String>::new());
        let key = std::fs::metadata(dirs.certs.join("ca.key")).expect("written");
        assert_eq!(key.permissions().mode() & 0o777, 0o600);

        let later = now + SignedDuration::from_hours(250 * 24);
        let renewed = ensure(&dirs, &cluster(), later);
        assert!(renewed.contains(&"apiserver.crt".to_owned()) && renewed.contains(&"admin.conf".to_owned()));
        assert!(!renewed.contains(&"ca.crt".to_owned()), "an authority is never replaced");

        let moved = Cluster { extra_names: vec!["example.org".into()], ..cluster() };
        assert_eq!(ensure(&dirs, &moved, later), ["apiserver.crt"]);

        std::fs::copy(dirs.certs.join("scheduler.key"), dirs.certs.join("metrics.key")).expect("writable");
        assert_eq!(ensure(&dirs, &moved, later), ["metrics.crt"], "a renewal was interrupted");
        assert!(ensure(&dirs, &moved, now).contains(&"admin.conf".to_owned()), "the clock was put right");

        let error = ensure_all(&dirs, &moved, now - SignedDuration::from_hours(2 * 365 * 24)).expect_err("too early");
        assert!(format!("{error:#}").contains("correct the clock"), "{error:#}");
        assert_eq!(ensure(&dirs, &moved, now), Vec::<String>::new(), "a clock that was behind replaced nothing");
    }

    #[test]
    fn a_ca_from_a_clock_that_was_ahead_is_redated_and_keeps_its_key() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let dirs = Dirs { certs: dir.path().join("pki"), kubeconfigs: dir.path().to_owned() };
        let now: Timestamp = "2027-01-01T00:00:00Z".parse()?;
        ensure(&dirs, &cluster(), now + SignedDuration::from_hours(365 * 24));
        let read = |name: &str| files::text(dirs.certs.join(name));
        let (old_ca, old_leaf) = (read("ca.crt")?, inspect::facts(&read("apiserver.crt")?)?);

        let mut written = Vec::new();
        redate_cas(&dirs.certs, TIME_ZONE_ERROR, now, &mut written)?;
        assert_eq!(written, Vec::<PathBuf>::new(), "the clock may be behind");

        ensure(&dirs, &cluster(), now);
        assert!(expirations(&dirs)?.iter().all(|one| one.facts.not_before <= now));
        let (before, after) = (inspect::facts(&old_ca)?, inspect::facts(&read("ca.crt")?)?);
        assert_eq!((&after.pin, after.not_after), (&before.pin, before.not_after));
        assert!(after.is_signed_by(&old_ca) && old_leaf.is_signed_by(&read("ca.crt")?));
        assert_eq!(ensure(&dirs, &cluster(), now), Vec::<String>::new());
        Ok(())
    }

    #[test]
    fn a_certificate_without_its_key_is_reissued_but_a_ca_is_not() {
        let dir = tempfile::tempdir().expect("temp dir");
        let dirs = Dirs { certs: dir.path().join("pki"), kubeconfigs: dir.path().to_owned() };
        ensure(&dirs, &cluster(), Timestamp::UNIX_EPOCH);
        std::fs::remove_file(dirs.certs.join("apiserver.key")).expect("written above");
        assert_eq!(ensure(&dirs, &cluster(), Timestamp::UNIX_EPOCH), ["apiserver.crt"]);
        std::fs::write(dirs.certs.join("metrics.key"), b"junk\xff").expect("written above");
        std::fs::write(dirs.kubeconfigs.join("admin.conf"), b"junk\xff").expect("written above");
        assert_eq!(ensure(&dirs, &cluster(), Timestamp::UNIX_EPOCH), ["admin.conf", "metrics.crt"]);
        ["ca.key", "metrics.key"]
            .iter()
            .try_for_each(|name| std::fs::remove_file(dirs.certs.join(name)))
            .expect("there");
        let error = ensure_all(&dirs, &cluster(), Timestamp::UNIX_EPOCH).expect_err("refused");
        assert!(error.to_string().contains("ca.key is missing"), "{error}");
    }

    #[test]
    fn addresses_are_compared_in_canonical_form() {
        let dir = tempfile::tempdir().expect("temp dir");
        let dirs = Dirs { certs: dir.path().join("pki"), kubeconfigs: dir.path().to_owned() };
        let cluster = Cluster { extra_names: vec!["FD00:0::01".into()], ..cluster() };
        ensure(&dirs, &cluster, Timestamp::UNIX_EPOCH);
        assert_eq!(ensure(&dirs, &cluster, Timestamp::UNIX_EPOCH), Vec::<String>::new());
    }

    #[test]
    fn an_invalid_certificate_does_not_hide_the_others() {
        let dir = tempfile::tempdir().expect("temp dir");
        let dirs = Dirs { certs: dir.path().join("pki"), kubeconfigs: dir.path().to_owned() };
        ensure(&dirs, &cluster(), Timestamp::UNIX_EPOCH);
        let count = expirations(&dirs).expect("readable").len();
        std::fs::write(dirs.certs.join("other.crt"), "").expect("writable");
        assert_eq!(each_expiration(&dirs).iter().flatten().count(), count);
        assert!(expirations(&dirs).is_err());
    }

    #[test]
    fn a_kubeconfig_is_read_in_any_style() {
        for text in [
            r#"{"users": [{"user": {"client-key-data": "a2V5"}}]}"#,
            "users:\r\n- user:\r\n    client-key-data: 'a2V5'\r\n",
            "users:\n- user:\n    client-key-data: |\n      a2\n      V5\n",
        ] {
            assert_eq!(data(text, "client-key").as_deref(), Some("key"), "{text}");
        }
    }
}

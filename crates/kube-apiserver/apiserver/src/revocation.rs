//! Rejects the client certificates that `kubeadm remove-node` or `kubeadm users revoke` has revoked. See
//! `docs/design/security.md`.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use api::ApiError;
use apiserver_storage::cache::{Cache, Entry};
use jiff::{SignedDuration, Timestamp};
use tokio::sync::watch;

/// The ConfigMap that maps node names to cutoff times. Certificates issued before a cutoff are revoked.
const CONFIG_MAP: &str = "kube-system/coxswain-revoked-nodes";
/// The key of the cutoff for kube-proxy and kube-podnet, whose certificates do not name their node.
const DAEMONS_CUTOFF_KEY: &str = "_daemons";
/// The key that lists the public key hashes to which that cutoff does not apply.
const EXEMPT_HASHES_KEY: &str = "_keptDaemonKeys";
/// The key of a user's cutoff is this and the name in hexadecimal.
const USER_PREFIX: &str = "_user.";
/// These stay usable even if the ConfigMap is unreadable, so that it can be repaired.
const ADMINISTRATORS: [&str; 2] = ["kubernetes-admin", "kubernetes-super-admin"];
const KEY_HASH_LENGTH: usize = 32;
const MAX_BACKDATE: SignedDuration = SignedDuration::from_mins(5);

/// The client certificate of a host or a user.
#[derive(Clone, Debug)]
pub struct RevocableCertificate {
    /// The key of its cutoff in the ConfigMap.
    owner: String,
    issued: Timestamp,
    /// Set for kube-proxy and kube-podnet.
    key_hash: Option<String>,
}

impl RevocableCertificate {
    /// Returns `None` for the certificates of the control plane and its administrators.
    pub fn new(user: &str, der: &[u8]) -> Option<Self> {
        let is_daemon = matches!(user, "system:kube-proxy" | "system:kube-podnet");
        let owner = match user.strip_prefix("system:node:") {
            Some(node) => node.to_owned(),
            None if is_daemon => DAEMONS_CUTOFF_KEY.to_owned(),
            None if user.starts_with("system:") || ADMINISTRATORS.contains(&user) => return None,
            None => format!("{USER_PREFIX}{}", hex::encode(user)),
        };
        let facts = pki::inspect::facts_of(der).ok();
        Some(Self {
            owner,
            issued: facts.as_ref().and_then(issued_at).unwrap_or(Timestamp::MIN),
            key_hash: facts.filter(|_| is_daemon).map(|facts| facts.pin[..KEY_HASH_LENGTH].to_owned()),
        })
    }

    pub fn is_of_host(&self) -> bool {
        !self.owner.starts_with(USER_PREFIX)
    }
}

/// Undoes the signer's backdating: a tenth of the lifetime, which is an eleventh of the validity period, at most.
fn issued_at(facts: &pki::CertificateInfo) -> Option<Timestamp> {
    let validity = facts.not_after.duration_since(facts.not_before);
    facts.not_before.checked_add(MAX_BACKDATE.min(validity / 11)).ok()
}

#[derive(Default)]
struct RevocationList {
    revision: Option<u64>,
    cutoffs: HashMap<String, Timestamp>,
    kept_keys: HashSet<String>,
}

impl RevocationList {
    fn parse(entry: &Entry) -> Self {
        let (mut list, object) = (Self { revision: Some(entry.revision), ..Self::default() }, entry.value());
        for (key, value) in object["data"].as_object().into_iter().flatten() {
            let text = value.as_str().unwrap_or_default().trim();
            if key == EXEMPT_HASHES_KEY {
                list.kept_keys = text.split_whitespace().map(str::to_owned).collect();
                continue;
            }
            let cutoff = text.parse::<Timestamp>().unwrap_or_else(|error| {
                tracing::warn!(config_map = CONFIG_MAP, key, %error, "invalid cutoff; rejecting all its certificates");
                Timestamp::MAX
            });
            list.cutoffs.insert(key.clone(), cutoff);
        }
        list
    }

    fn revokes(&self, certificate: &RevocableCertificate) -> bool {
        // A certificate that was signed with the clock ahead may be older than the cutoff.
        let is_postdated = || certificate.issued > Timestamp::now() + 2 * MAX_BACKDATE;
        self.cutoffs.get(&certificate.owner).is_some_and(|cutoff| certificate.issued < *cutoff || is_postdated())
            && certificate.key_hash.as_ref().is_none_or(|hash| !self.kept_keys.contains(hash))
    }
}

/// Follows the ConfigMap in the watch cache.
pub struct Revocations {
    config_maps: Arc<Cache>,
    list: watch::Sender<RevocationList>,
}

impl Revocations {
    pub fn new(config_maps: Arc<Cache>) -> Arc<Self> {
        Arc::new(Self { config_maps, list: watch::Sender::new(RevocationList::default()) })
    }

    /// Fails with 401 if the certificate is revoked, and with 500 if the ConfigMap cannot be decrypted.
    pub fn check(&self, certificate: &RevocableCertificate) -> Result<(), ApiError> {
        let revision = self.config_maps.find(CONFIG_MAP)?.map(|entry| entry.revision);
        if revision != self.revision() {
            self.reload();
        }
        if self.list.borrow().revokes(certificate) {
            tracing::warn!(owner = certificate.owner, issued = %certificate.issued, "rejected a revoked certificate");
            return Err(ApiError::unauthorized());
        }
        Ok(())
    }

    /// Completes when the certificate changes from valid to revoked.
    pub async fn until_revoked(self: Arc<Self>, certificate: RevocableCertificate) {
        let mut list = self.list.subscribe();
        for is_revoked in [false, true] {
            // This cannot fail, because `self` holds the sender.
            drop(list.wait_for(|list| list.revokes(&certificate) == is_revoked).await);
        }
    }

    /// Reloads the list when it changes, so that connections are closed even if they send no further request.
    pub async fn run(self: Arc<Self>) {
        let mut changes = self.config_maps.subscribe();
        self.reload();
        while changes.changed().await.is_ok() {
            self.reload();
        }
    }

    fn revision(&self) -> Option<u64> {
        self.list.borrow().revision
    }

    fn reload(&self) {
        // The cache is read under the list's lock, so that an older list never replaces a newer one.
        self.list.send_if_modified(|list| {
            let entry = self.config_maps.get(CONFIG_MAP);
            let has_changed = entry.as_ref().map(|entry| entry.revision) != list.revision;
            if has_changed {
                *list = entry.as_deref().map(RevocationList::parse).unwrap_or_default();
            }
            has_changed
        });
    }
}

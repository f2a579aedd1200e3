//! Records the credentials with which each image was pulled (KEP-2535). A pod can use a private image that another pod
//! pulled only if it has the same credentials, or pulls it successfully itself. Only credential IDs (`proofs`) are
//! stored: strings that identify credentials without revealing them.
//!
//! An image without a record counts as preloaded. So a pull is recorded before it begins, because the runtime may
//! finish it while the kubelet is down.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use cri::v1::{AuthConfig, Image};
use jiff::Timestamp;
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_config::fields::ImagePullVerification;
use kubelet_config::keyring::repository;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The limit per image. The oldest IDs are dropped, so pods with those credentials pull the image again.
const MAX_CREDENTIAL_IDS: usize = 200;
const MAX_PULL_SECONDS: i64 = 2 * 3600;
/// The credential ID of a pull without credentials, or with the node's. Any pod may use such an image.
pub const ANY_POD: &str = "";
/// The further credential ID of a pull for which the kubelet sent no credentials at all.
pub(super) const ANONYMOUS: &str = "anonymous";
/// The directory of the records, in the kubelet's root directory.
pub(super) const STATE_DIR: &str = "image_manager";

/// The pull record of an image, stored under the hash of its ID.
#[derive(Default, Deserialize, Serialize)]
struct PullRecord {
    /// The credential IDs, each with the repository that accepted those credentials.
    proofs: Vec<(String, String)>,
    /// The image's `REPOSITORY@DIGEST` names in the repositories that needed no credentials.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    anonymous_digests: BTreeSet<String>,
}

impl Checkpoint for PullRecord {
    const FOLDER: &str = "pulled";
}

/// The record of a pull that has begun and is not known to have ended.
#[derive(Deserialize, Serialize)]
struct PullIntent {
    repository: String,
    at_second: i64,
    /// The IDs of the images that existed before the pull.
    before: BTreeSet<String>,
}

impl PullIntent {
    fn may_have_pulled(&self, image: &Image) -> bool {
        let mut names = image.repo_tags.iter().chain(&image.repo_digests);
        !self.before.contains(&image.id) && names.any(|name| repository(name) == self.repository)
    }
}

impl Checkpoint for PullIntent {
    const FOLDER: &str = "pulling";
}

pub struct PullRecords {
    pub dir: PathBuf,
    pub policy: ImagePullVerification,
    /// Repository names, or prefixes that end in `/*`.
    pub allowlist: Vec<String>,
    pub write_lock: Mutex<()>,
}

fn hash(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// Returns two IDs: the Secret's UID, which survives a password change, and a hash that matches the same password in
/// another Secret.
pub fn proofs(secret_uid: &str, auth: &AuthConfig) -> Vec<String> {
    vec![format!("secret {secret_uid}"), hash(&format!("{:?}", [&auth.username, &auth.password, &auth.identity_token]))]
}

/// The directory that changes whenever the kubelet with this root directory records a pull.
pub fn directory(root_dir: &Path) -> PathBuf {
    root_dir.join(STATE_DIR).join("plugins").join(PullRecord::FOLDER)
}

/// The `REPOSITORY@DIGEST` names of the images that a kubelet has pulled without sending credentials.
pub fn anonymous_pulls(root_dir: &Path) -> Vec<String> {
    let records = checkpoint::read_all::<PullRecord>(&root_dir.join(STATE_DIR));
    records.into_iter().flat_map(|(_, record)| record.anonymous_digests).collect()
}

impl PullRecords {
    /// Returns the credential IDs of which a pod needs one to use a local image, or `None` if any pod may use it.
    pub fn required_credential_ids(&self, image: &str, found: &Image) -> Option<Vec<String>> {
        if self.policy == ImagePullVerification::NeverVerify {
            return None;
        }
        let (wanted, _guard) = (repository(image), self.write_lock.lock());
        let Some(pulled) = checkpoint::read::<PullRecord>(&self.dir, &hash(&found.id)) else {
            let may_be_private =
                checkpoint::read_all::<PullIntent>(&self.dir).iter().any(|(_, pull)| pull.may_have_pulled(found));
            return (!self.trusts_preloaded(&wanted) || may_be_private).then(Vec::new);
        };
        let proofs = Vec::from_iter(pulled.proofs.into_iter().filter(|(at, _)| *at == wanted).map(|(_, proof)| proof));
        proofs.iter().all(|proof| proof != ANY_POD).then_some(proofs)
    }

    fn trusts_preloaded(&self, repository: &str) -> bool {
        let matches_entry =
            |entry: &String| entry.strip_suffix('*').map_or(entry == repository, |start| repository.starts_with(start));
        match self.policy {
            ImagePullVerification::AlwaysVerify => false,
            ImagePullVerification::NeverVerifyAllowlistedImages => self.allowlist.iter().any(matches_entry),
            _ => true,
        }
    }

    /// Records the start of a pull. `all` are the existing images. Returns the name for [`PullRecords::remove_intent`].
    pub fn record_intent(&self, image: &str, all: &[Image], now: Timestamp) -> Result<String, String> {
        let at_second = now.as_second();
        let (name, before) = (hash(&format!("{image} {now}")), all.iter().map(|one| one.id.clone()).collect());
        checkpoint::write(&self.dir, &name, &PullIntent { repository: repository(image), at_second, before })
            .map(|()| name)
    }

    /// Removes the intents of pulls that were abandoned long ago, and marks the images that they may have downloaded as
    /// private.
    pub fn expire_intents(&self, all: &[Image], now: Timestamp) -> Result<(), String> {
        for (name, pull) in checkpoint::read_all::<PullIntent>(&self.dir) {
            if pull.at_second + MAX_PULL_SECONDS < now.as_second() {
                all.iter()
                    .filter(|one| pull.may_have_pulled(one))
                    .try_for_each(|one| self.add_credential_ids(&pull.repository, one, &[]))?;
                self.remove_intent(&name)?;
            }
        }
        Ok(())
    }

    pub fn add_credential_ids(&self, image: &str, found: &Image, proofs: &[String]) -> Result<(), String> {
        let (id, _writing) = (&found.id, self.write_lock.lock());
        let mut pulled = checkpoint::read::<PullRecord>(&self.dir, &hash(id)).unwrap_or_default();
        let new = proofs.iter().map(|proof| (repository(image), proof.clone()));
        let new = Vec::from_iter(new.filter(|one| !pulled.proofs.contains(one)));
        if new.is_empty() && !pulled.proofs.is_empty() {
            return Ok(());
        }
        if new.iter().any(|(_, proof)| proof == ANONYMOUS) {
            let digests = found.repo_digests.iter().filter(|name| repository(name) == repository(image));
            pulled.anonymous_digests.extend(digests.cloned());
        }
        pulled.proofs.extend(new);
        pulled.proofs.drain(..pulled.proofs.len().saturating_sub(MAX_CREDENTIAL_IDS));
        checkpoint::write(&self.dir, &hash(id), &pulled)
    }

    /// Removes a pull's intent. Call it once the runtime has responded and the image's record is written.
    pub fn remove_intent(&self, pull: &str) -> Result<(), String> {
        let _writing = self.write_lock.lock();
        checkpoint::remove::<PullIntent>(&self.dir, pull)
    }

    /// Removes the record of a deleted image.
    pub fn remove(&self, id: &str) {
        let _ = checkpoint::remove::<PullRecord>(&self.dir, &hash(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IMAGE: &str = "example.com/team/app:1";

    fn found(id: &str) -> Image {
        Image { id: id.into(), repo_tags: vec![IMAGE.into()], ..Image::default() }
    }

    fn pulls(dir: &tempfile::TempDir, policy: ImagePullVerification) -> PullRecords {
        PullRecords {
            dir: dir.path().into(),
            policy,
            allowlist: vec!["example.com/team/*".into()],
            write_lock: Mutex::new(()),
        }
    }

    #[test]
    fn an_image_needs_credentials_that_have_pulled_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let pulls = pulls(&dir, ImagePullVerification::NeverVerifyPreloadedImages);
        let demanded = |image, id| pulls.required_credential_ids(image, &found(id));
        let pull = pulls.record_intent(IMAGE, &[found("preloaded")], Timestamp::UNIX_EPOCH).expect("noted");
        assert_eq!((demanded(IMAGE, "preloaded"), demanded("sha256:new", "new")), (None, Some(vec![])));
        pulls
            .add_credential_ids(IMAGE, &found("new"), &["mine".into()])
            .and_then(|()| pulls.remove_intent(&pull))
            .expect("noted");
        assert_eq!(demanded("example.com/team/app@sha256:1", "new"), Some(vec!["mine".into()]));
        assert_eq!((demanded("sha256:new", "new"), demanded(IMAGE, "loaded later")), (Some(vec![]), None));
        pulls.add_credential_ids(IMAGE, &found("new"), &[ANY_POD.into()]).expect("noted");
        assert_eq!(demanded(IMAGE, "new"), None);
    }

    #[test]
    fn preloaded_images_follow_the_verification_policy() {
        let dir = tempfile::tempdir().expect("a directory");
        let is_free = |policy| {
            [IMAGE, "example.com/teams/app"]
                .map(|image| pulls(&dir, policy).required_credential_ids(image, &found("a")).is_none())
        };
        assert_eq!(is_free(ImagePullVerification::NeverVerifyAllowlistedImages), [true, false]);
        assert_eq!(is_free(ImagePullVerification::AlwaysVerify), [false, false]);
    }
}

//! Encryption at rest, with upstream's configuration and storage format. The first provider of a resource encrypts, and
//! any of them decrypts. https://kubernetes.io/docs/tasks/administer-cluster/encrypt-data/
//!
//! An object that cannot be decrypted is an error. It is never reported as missing, because controllers would act on
//! that.

mod cipher;
mod file;
mod kms;
mod offline;

use std::collections::HashMap;
use std::sync::Arc;

use apiserver_model::catalog::Catalog;
use apiserver_model::config_file::{Configuration, Reloadable};
use apiserver_model::metrics::EncryptionMetrics;
use daemon::metrics::Metrics;

use self::cipher::Cipher;
use self::kms::Kms;
pub use self::offline::{SecretVerifier, SnapshotReader};
use super::{Config, Error, StoredValue};

const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";

pub(crate) struct Encryption {
    prefix: String,
    /// (group, plural) of built-in kinds, by their storage paths.
    builtin: HashMap<String, (String, String)>,
    rules: Option<Reloadable<Rules>>,
    counts: EncryptionMetrics,
}

struct Rule {
    /// (group, plural); either may be `*`.
    resources: Vec<(String, String)>,
    /// Each provider, with the prefix of the values that it writes.
    providers: Vec<(String, Provider)>,
}

enum Provider {
    Identity,
    Local(Box<Cipher>),
    Kms(Arc<Kms>),
}

/// The rules of an EncryptionConfiguration, in order.
#[derive(Default)]
struct Rules(Vec<Rule>);

impl Configuration for Rules {
    const METRIC_NAME_PART: &str = "encryption";

    async fn check_dependencies(&self) -> Result<(), String> {
        for plugin in Vec::from_iter(plugins(&self.0)) {
            plugin.check().await?;
        }
        Ok(())
    }
}

fn plugins(rules: &[Rule]) -> impl Iterator<Item = &Kms> {
    rules.iter().flat_map(|rule| &rule.providers).filter_map(|(_, provider)| match provider {
        Provider::Kms(kms) => Some(&**kms),
        Provider::Identity | Provider::Local(_) => None,
    })
}

fn resources_by_path(catalog: &Catalog) -> HashMap<String, (String, String)> {
    let kinds = catalog.stored_kinds();
    kinds.map(|kind| (kind.storage_path.clone(), (kind.row.group.to_string(), kind.row.plural.to_string()))).collect()
}

impl Encryption {
    pub fn new(config: &Config, prefix: &str, catalog: &Catalog, metrics: &Metrics) -> anyhow::Result<Self> {
        let builtin = resources_by_path(catalog);
        let known: Vec<_> = builtin.values().cloned().collect();
        let rules = match &config.encryption {
            Some(path) if config.follows_encryption => {
                Some(Reloadable::file(path, metrics, move |path| file::read(path, &known).map(Rules))?)
            }
            Some(path) => Some(Reloadable::fixed(file::read(path, &known).map(Rules)?)),
            None => None,
        };
        Ok(Self { prefix: format!("{prefix}/"), builtin, rules, counts: metrics.register(EncryptionMetrics::register) })
    }

    /// Returns an error if a KMS plugin is unhealthy.
    pub fn health(&self) -> Result<(), String> {
        plugins(&self.rules.as_ref().map(Reloadable::get).unwrap_or_default().0).try_for_each(Kms::health)
    }

    /// Returns the group and plural of an etcd key, or `None` if it is not the key of an object.
    fn resource<'a>(&'a self, key: &'a str) -> Option<(&'a str, &'a str)> {
        let path = key.strip_prefix(&self.prefix)?;
        let (first, rest) = path.split_once('/')?;
        let second = rest.split('/').next()?;
        match self.builtin.get(first).or_else(|| self.builtin.get(&path[..=first.len() + second.len()])) {
            Some((group, plural)) => Some((group, plural)),
            None => first.contains('.').then_some((first, second)),
        }
    }

    /// Finds the first resource pattern that matches the key, and returns the providers of all rules that list that
    /// pattern.
    fn providers<'r>(&self, rules: &'r [Rule], key: &str) -> Vec<&'r (String, Provider)> {
        let Some((group, plural)) = self.resource(key) else { return Vec::new() };
        let fits = |(g, p): &&(String, String)| (g == "*" || g == group) && (p == "*" || p == plural);
        let Some(name) = rules.iter().flat_map(|rule| &rule.resources).find(fits) else { return Vec::new() };
        rules.iter().filter(|rule| rule.resources.contains(name)).flat_map(|rule| &rule.providers).collect()
    }

    /// Returns false if [`Encryption::decrypt`] would certainly leave the value unchanged.
    pub(crate) fn needs_decryption(&self, stored: &StoredValue) -> bool {
        let is_ruled = |rules: &Reloadable<Rules>| !self.providers(&rules.get().0, &stored.key).is_empty();
        stored.value.starts_with(ENCRYPTED_PREFIX) || self.rules.as_ref().is_some_and(is_ruled)
    }

    /// Encrypts a value. Returns `None` if it is to be stored unencrypted.
    pub async fn encrypt(&self, key: &str, plain: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let Some(rules) = self.rules.as_ref().map(Reloadable::get) else { return Ok(None) };
        let Some((prefix, provider)) = self.providers(&rules.0, key).first().copied() else { return Ok(None) };
        let sealed = match provider {
            Provider::Identity => Ok(None),
            Provider::Local(cipher) => cipher.encrypt(key, plain).map(Some),
            Provider::Kms(kms) => Box::pin(kms.encrypt(key, plain)).await.map(Some),
        };
        self.counts.record(self.resource(key).unwrap_or_default(), "to_storage", prefix, sealed.is_ok());
        let sealed = sealed.map_err(|why| Error::Seal { key: key.to_owned(), why })?;
        Ok(sealed.map(|sealed| [prefix.as_bytes(), &sealed].concat()))
    }

    /// After [`Self::decrypt`] has failed, checks that no KMS outage is the reason. Returns the outage as an error.
    pub(crate) async fn confirm_undecryptable(&self, stored: &StoredValue) -> Result<(), String> {
        let rules = self.rules.as_ref().map(Reloadable::get).unwrap_or_default();
        for (prefix, provider) in self.providers(&rules.0, &stored.key) {
            if let (Provider::Kms(kms), Some(sealed)) = (provider, stored.value.strip_prefix(prefix.as_bytes()))
                && kms.can_decrypt(&stored.key, sealed).await?
            {
                return Err("the KMS plugin failed only briefly".to_owned());
            }
        }
        Ok(())
    }

    pub async fn decrypt(&self, stored: &mut StoredValue) -> Result<(), Error> {
        let rules = self.rules.as_ref().map(Reloadable::get).unwrap_or_default();
        let mut why = None;
        for (nth, (prefix, provider)) in self.providers(&rules.0, &stored.key).into_iter().enumerate() {
            let opened = match (provider, stored.value.strip_prefix(prefix.as_bytes())) {
                (Provider::Identity, _) if !stored.value.starts_with(ENCRYPTED_PREFIX) => {
                    Ok((std::mem::take(&mut stored.value), false))
                }
                (Provider::Local(cipher), Some(sealed)) => {
                    cipher.decrypt(&stored.key, sealed).map(|plain| (plain, false))
                }
                (Provider::Kms(kms), Some(sealed)) => kms.decrypt(&stored.key, sealed).await,
                _ => continue,
            };
            self.counts.record(self.resource(&stored.key).unwrap_or_default(), "from_storage", prefix, opened.is_ok());
            match opened {
                Ok((plain, is_stale)) => {
                    (stored.value, stored.is_stale) = (plain, is_stale || nth > 0);
                    return Ok(());
                }
                Err(error) => why = Some(error),
            }
        }
        let why = why.unwrap_or_else(|| {
            self.counts.record(self.resource(&stored.key).unwrap_or_default(), "from_storage", "unknown", false);
            "no configured provider and key name match the stored value".to_owned()
        });
        Err(Error::Open { key: stored.key.clone(), why })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_that_is_named_twice_has_the_providers_of_both_rules() {
        let rules = [("things", "first"), ("things", "second"), ("*", "other")].map(|(plural, prefix)| Rule {
            resources: vec![("a.io".to_owned(), plural.to_owned())],
            providers: vec![(prefix.to_owned(), Provider::Identity)],
        });
        let counts = Metrics::default().register(EncryptionMetrics::register);
        let encryption = Encryption { prefix: "/".to_owned(), builtin: HashMap::new(), rules: None, counts };
        let found = encryption.providers(&rules, "/a.io/things/x");
        assert_eq!(Vec::from_iter(found.iter().map(|(prefix, _)| prefix.as_str())), ["first", "second"]);
    }
}

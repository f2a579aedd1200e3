//! The bootstrap signer, which watches the tokens and `cluster-info`, and the token cleaner.

use client::Key;
use controllers::bootstrap_token::{self, CLUSTER_INFO};
use controllers::{Failure, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};

use super::{Built, Setup, built};
use crate::informers::Cache;
use crate::work::Controller;

const PUBLIC: &str = "kube-public";

struct Signer {
    infos: Cache<ConfigMap>,
    tokens: Cache<Secret>,
}

pub fn signer(setup: &mut Setup) -> Built {
    let work = setup.work("bootstrap_signer_queue");
    let waker = work.clone();
    setup.informers.bootstrap_tokens.on_change(move |_| waker.add(Key::new(PUBLIC, CLUSTER_INFO)));
    work.on_self(&mut setup.informers.cluster_infos);
    let (infos, tokens) = (setup.caches.cluster_infos.clone(), setup.caches.bootstrap_tokens.clone());
    built(work, 1, Signer { infos, tokens })
}

impl Controller for Signer {
    fn reads_secrets(&self) -> bool {
        true
    }

    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        let info = self.infos.get(key).filter(|_| key.namespace == PUBLIC);
        info.map(|info| bootstrap_token::sign(&info, &self.tokens.list(), now)).unwrap_or_default()
    }
}

struct Cleaner(Cache<Secret>);

pub fn cleaner(setup: &mut Setup) -> Built {
    let work = setup.work("token_cleaner");
    work.on_self(&mut setup.informers.bootstrap_tokens);
    built(work, 1, Cleaner(setup.caches.bootstrap_tokens.clone()))
}

impl Controller for Cleaner {
    fn reads_secrets(&self) -> bool {
        true
    }

    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        self.0.get(key).map(|token| bootstrap_token::clean(&token, now)).unwrap_or_default()
    }
}

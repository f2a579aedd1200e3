//! Queues a token Secret when it or its ServiceAccount changes. The controller is disabled without a signing key.

use std::sync::Arc;

use client::Key;
use controllers::meta::Meta;
use controllers::service_account_token::{self, Claims, Issuer};

use super::{Built, Setup, from_plan_fn};
use crate::signer::Signer;

struct TokenIssuer {
    signer: Arc<Signer>,
    root_ca: Option<String>,
}

impl Issuer for TokenIssuer {
    fn sign(&self, claims: &Claims) -> Option<String> {
        let signed = self.signer.sign(claims);
        signed.inspect_err(|error| tracing::error!(?error, "failed to sign ServiceAccount token")).ok()
    }

    fn root_ca(&self) -> Option<&str> {
        self.root_ca.as_deref()
    }
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("serviceaccount_tokens_secret");
    let root_ca = setup.flags.root_ca.clone();
    let issuer = setup.flags.signer.clone().map(|signer| TokenIssuer { signer, root_ca });
    if issuer.is_some() {
        work.enqueue_on_change(&mut setup.informers.token_secrets);
        let (queue, secrets) = (work.clone(), setup.caches.token_secrets.clone());
        setup.informers.service_accounts.on_change(move |change| {
            let account = change.object();
            let own = |secret: &Arc<_>| service_account_token::account_name(secret) == account.name();
            secrets.list_in(account.namespace()).iter().filter(|s| own(s)).for_each(|s| queue.add(Key::of(s.as_ref())));
        });
    } else {
        tracing::warn!("\"serviceaccount-token-controller\" is disabled because there is no private key");
    }
    let (secrets, accounts) = (setup.caches.token_secrets.clone(), setup.caches.service_accounts.clone());
    let controller = from_plan_fn(work, setup.flags.concurrent_serviceaccount_token_syncs, move |key, _now| {
        let issuer = issuer.as_ref()?;
        let Some(secret) = secrets.get(key) else {
            return Some(service_account_token::plan_deleted_secret(
                &key.namespace,
                &key.name,
                &accounts.list_in(&key.namespace),
            ));
        };
        let account = accounts.get(&Key::new(&key.namespace, service_account_token::account_name(&secret)));
        Some(service_account_token::plan(&secret, account.as_deref(), issuer))
    });
    Built { reads_secrets: true, ..controller }
}

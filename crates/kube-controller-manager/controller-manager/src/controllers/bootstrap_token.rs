//! The bootstrap signer, which watches the tokens and `cluster-info`, and the token cleaner.

use client::Key;
use controllers::bootstrap_token::{self, CLUSTER_INFO};

use super::{Built, Setup, from_plan_fn};

const PUBLIC_NAMESPACE: &str = "kube-public";

pub fn signer(setup: &mut Setup) -> Built {
    let work = setup.work_queue("bootstrap_signer_queue");
    let queue = work.clone();
    setup.informers.bootstrap_tokens.on_change(move |_| queue.add(Key::new(PUBLIC_NAMESPACE, CLUSTER_INFO)));
    work.enqueue_on_change(&mut setup.informers.cluster_infos);
    let (infos, tokens) = (setup.caches.cluster_infos.clone(), setup.caches.bootstrap_tokens.clone());
    let controller = from_plan_fn(work, 1, move |key, now| {
        let info = infos.get(key).filter(|_| key.namespace == PUBLIC_NAMESPACE)?;
        Some(bootstrap_token::sign_cluster_info(&info, &tokens.list(), now))
    });
    Built { reads_secrets: true, ..controller }
}

pub fn cleaner(setup: &mut Setup) -> Built {
    let work = setup.work_queue("token_cleaner");
    work.enqueue_on_change(&mut setup.informers.bootstrap_tokens);
    let tokens = setup.caches.bootstrap_tokens.clone();
    let controller =
        from_plan_fn(work, 1, move |key, now| Some(bootstrap_token::delete_if_expired(&*tokens.get(key)?, now)));
    Built { reads_secrets: true, ..controller }
}

//! Queues a namespace when it changes, or when its `default` ServiceAccount is deleted.

use client::{Change, Key};
use controllers::meta::Meta;
use controllers::service_account::{self, DEFAULT_ACCOUNT};

use super::{Built, Setup, from_plan_fn};

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("serviceaccount");
    work.enqueue_on_change(&mut setup.informers.namespaces);
    let queue = work.clone();
    setup.informers.service_accounts.on_change(move |change| {
        if let Change::Deleted(account) = change
            && account.name() == DEFAULT_ACCOUNT
        {
            queue.add(Key::new("", account.namespace()));
        }
    });
    let (namespaces, accounts) = (setup.caches.namespaces.clone(), setup.caches.service_accounts.clone());
    from_plan_fn(work, 2, move |key, _now| {
        let namespace = namespaces.get(key)?;
        Some(service_account::plan_account(&namespace, accounts.get(&Key::new(&key.name, DEFAULT_ACCOUNT)).is_some()))
    })
}

//! A pod whose claims for volumes are to follow it. Its node is kept for it meanwhile, and so are the volumes that it counts on.

use std::sync::Arc;
use std::time::Instant;

use api::volumes::claim_ref;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::Resource as _;
use scheduling::plugins::volume_binding::matches;
use scheduling::snapshot::Key;
use scheduling::storage::Storage;
use scheduling::{Event, PodInfo};

use super::Core;
use crate::queue::Failure;

/// What is to be written. The pod is bound once its claims are.
#[derive(Clone, Debug)]
pub struct Selection {
    pub pod: Arc<PodInfo>,
    pub node: Arc<str>,
    /// Volumes that there are: as they were seen, and promised to their claims.
    pub volumes: Vec<(Arc<PersistentVolume>, Arc<PersistentVolume>)>,
    /// Those that need a new volume, and are told the node.
    pub claims: Vec<Box<str>>,
}

fn name(volume: &PersistentVolume) -> Box<str> {
    volume.metadata.name.as_deref().unwrap_or_default().into()
}

impl Core {
    /// The pod is woken when one of its claims changes.
    pub(super) fn await_claims(
        &mut self,
        pod: Arc<PodInfo>,
        node: Arc<str>,
        mut claims: Vec<Box<str>>,
        now: Instant,
    ) -> Selection {
        self.snapshot.nominate(&node, pod.clone());
        self.queue.fail(&pod.uid, Failure::Unschedulable(vec!["VolumeBinding"]), now);
        let found = self.snapshot.node(&node).map(|node| matches(&self.snapshot.storage, &pod, node));
        let mut volumes = Vec::new();
        for (claim, volume) in found.into_iter().flatten() {
            claims.retain(|name| Some(&**name) != claim.metadata.name.as_deref());
            if claim_ref(&volume).is_none() {
                let promised = Arc::new(promised(&volume, &claim));
                self.snapshot.storage.volumes.insert(name(&volume), promised.clone());
                volumes.push((volume, promised));
            }
        }
        Selection { pod, node, volumes, claims }
    }

    /// Not all of it was written. What the watch has not brought is taken back, and the pod looks again.
    pub fn not_told(&mut self, selection: &Selection, now: Instant) {
        let take_back = |storage: &mut Storage| {
            for (seen, promised) in &selection.volumes {
                if let Some(known) = storage.volumes.get_mut(&name(seen)).filter(|known| Arc::ptr_eq(known, promised)) {
                    *known = seen.clone();
                }
            }
        };
        self.volumes_changed(take_back, now);
    }

    pub fn claim_changed(&mut self, key: Key, claim: Option<Arc<PersistentVolumeClaim>>, now: Instant) {
        match claim {
            Some(claim) => drop(self.snapshot.storage.claims.insert(key.clone(), claim)),
            None => drop(self.snapshot.storage.claims.remove(&key)),
        }
        self.wake(Event::ClaimChanged { namespace: &key.0, name: &key.1 }, now);
    }

    /// Volumes, or what makes them.
    pub fn volumes_changed(&mut self, change: impl FnOnce(&mut Storage), now: Instant) {
        change(&mut self.snapshot.storage);
        self.wake(Event::VolumesChanged, now);
    }
}

fn promised(volume: &PersistentVolume, to: &PersistentVolumeClaim) -> PersistentVolume {
    let mut volume = volume.clone();
    volume.spec.get_or_insert_default().claim_ref = Some(to.object_ref(&()));
    volume
}

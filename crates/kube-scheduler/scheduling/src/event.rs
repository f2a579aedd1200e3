//! Cluster events that can make an unschedulable pod schedulable.

use crate::labels::Labels;
use crate::node::NodeInfo;
use crate::pod::PodInfo;

/// A change, with the previous state where queueing hints need it.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    NodeAdded(&'a NodeInfo),
    NodeUpdated {
        old: &'a NodeInfo,
        new: &'a NodeInfo,
    },
    NodeDeleted,
    AssignedPodAdded(&'a PodInfo),
    AssignedPodUpdated {
        old: &'a PodInfo,
        new: &'a PodInfo,
    },
    AssignedPodDeleted(&'a PodInfo),
    NamespaceLabelled {
        name: &'a str,
        labels: &'a Labels,
    },
    ClaimChanged {
        namespace: &'a str,
        name: &'a str,
    },
    /// A PV or another storage object, such as a StorageClass, changed.
    VolumesChanged,
    DeviceClaimChanged {
        namespace: &'a str,
        name: &'a str,
        /// Whether devices were deallocated.
        freed: bool,
    },
    /// A ResourceSlice or DeviceClass changed.
    DevicesChanged,
}

impl<'a> Event<'a> {
    /// Returns the value of the `event` label in `scheduler_queue_incoming_pods_total`.
    pub fn name(&self) -> &'static str {
        // These names are less specific than upstream's.
        match self {
            Event::NodeAdded(_) => "NodeAdd",
            Event::NodeUpdated { .. } => "NodeUpdate",
            Event::NodeDeleted => "NodeDelete",
            Event::AssignedPodAdded(_) => "AssignedPodAdd",
            Event::AssignedPodUpdated { .. } => "AssignedPodUpdate",
            Event::AssignedPodDeleted(_) => "AssignedPodDelete",
            Event::NamespaceLabelled { .. } => "NamespaceUpdate",
            Event::ClaimChanged { .. } => "PersistentVolumeClaimUpdate",
            Event::VolumesChanged => "PersistentVolumeUpdate",
            Event::DeviceClaimChanged { .. } => "ResourceClaimUpdate",
            Event::DevicesChanged => "ResourceSliceUpdate",
        }
    }

    /// Returns the current node, for a node addition or update.
    pub fn node(&self) -> Option<&'a NodeInfo> {
        match self {
            Event::NodeAdded(node) | Event::NodeUpdated { new: node, .. } => Some(node),
            _ => None,
        }
    }

    /// Whether a node was added, or the value that `of` extracts from it changed.
    pub fn node_changed<T: PartialEq>(&self, of: impl Fn(&'a NodeInfo) -> T) -> bool {
        match self {
            Event::NodeAdded(_) => true,
            Event::NodeUpdated { old, new } => of(old) != of(new),
            _ => false,
        }
    }

    /// Whether the event matters only to the plugins of [`crate::plugins::depends_on_other_pods`]. That is true of most
    /// events.
    pub fn only_affects_pod_counting_plugins(&self) -> bool {
        match self {
            Event::AssignedPodAdded(_) | Event::NodeDeleted => true,
            Event::AssignedPodUpdated { old, new } => old.requests == new.requests,
            _ => false,
        }
    }

    /// Returns the deleted pod, for a pod deletion.
    pub fn deleted_pod(&self) -> Option<&'a PodInfo> {
        match self {
            Event::AssignedPodDeleted(pod) => Some(pod),
            _ => None,
        }
    }
}

//! PrioritySort: pods are tried in the order of their priority.

use crate::framework::Plugin;
use crate::pod::PodInfo;

pub struct PrioritySort;

impl Plugin for PrioritySort {
    fn queue_rank(&self, pod: &PodInfo) -> i64 {
        pod.priority.into()
    }
}

//! Checks of quotas, webhooks and rejected requests.

pub mod quota;
pub mod rejection;
pub mod webhook;

//! The interface to kubeadm, which runs this crate.

/// The host on which the program runs.
pub trait Host: version_move::Host + Send {
    /// Fails on a control-plane node unless all store members are healthy.
    fn check_store(&self) -> anyhow::Result<()>;
}

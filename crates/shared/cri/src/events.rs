//! The container events that a runtime reports.

/// An event that the kubelet acts on. The ID can be that of a container or a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    Exited { id: String },
    OutOfMemory { id: String },
}

/// An API that provides events. A runtime may have both, one or neither (docs/design/node.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventSource {
    Cri,
    Containerd,
}

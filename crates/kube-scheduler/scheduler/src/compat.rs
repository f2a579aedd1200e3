//! Public paths of modules that have moved, and the names that earlier releases gave to methods.

use crate::core::{PreemptRequest, Selection, Victims};
use crate::extender::Extenders;
use crate::writer::Writer;

impl Extenders {
    #[deprecated(note = "renamed to `process_preemption`")]
    pub async fn plead(&self, request: &PreemptRequest) -> anyhow::Result<Victims> {
        self.process_preemption(request).await
    }
}

impl Writer {
    #[deprecated(note = "renamed to `bind_volumes`")]
    pub async fn tell(&self, selection: &Selection) -> Result<(), String> {
        self.bind_volumes(selection).await
    }
}

/// The plugins at `reserve`, `preBind`, `bind` and `postBind`. They are defined in `core/binder.rs`.
pub mod binder {
    pub use crate::core::binder::{Binder, Binders, Requests, TABLE};
}

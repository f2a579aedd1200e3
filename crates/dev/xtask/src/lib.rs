//! Development tasks behind `hack/`: test clusters, test images, and the flag reference.

pub mod bench;
pub mod flag_reference;
pub mod images;
pub mod registry;
pub mod up;

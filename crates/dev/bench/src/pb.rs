//! The wire format, generated from `proto/`.

// The names are those of the wire format.
#![allow(clippy::unwrap_used, clippy::enum_variant_names)]
// Only a part of the protocol is used here.
#![allow(dead_code)]

mod authpb {
    include!(concat!(env!("OUT_DIR"), "/authpb.rs"));
}
pub mod mvccpb {
    include!(concat!(env!("OUT_DIR"), "/mvccpb.rs"));
}
pub mod etcdserverpb {
    include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));
}

//! Checks of Ingresses, Gateways and their certificates.

pub mod backend;
pub mod certificate;
pub mod gateway;
pub mod ingress;
pub(crate) mod route_rules;

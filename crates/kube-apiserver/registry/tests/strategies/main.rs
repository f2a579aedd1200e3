//! The strategies seen as the API server sees them: JSON in, JSON and findings out.

mod admission;
mod aggregation;
mod all_kinds;
mod answers;
mod apps;
mod batch;
mod certificates;
mod cluster;
mod config;
mod container;
mod device;
mod draft;
mod endpoints;
mod event;
mod gated_controllers;
mod namespace;
mod networking;
mod node;
mod pod;
mod pod_certificates;
mod pod_update;
mod rbac;
mod samples;
mod service;
mod storage;
mod support;

//! The built `kube-store`, over mTLS, driven by etcd's clients: the `etcd-client` crate and
//! Debian's `etcdctl`.

mod auth;
mod auth_cluster;
mod auth_etcdctl;
mod backup;
mod cluster;
mod concurrency;
mod connections;
mod crash;
mod damage;
mod etcdctl;
#[cfg(feature = "failpoints")]
mod failpoints;
mod harness;
mod history;
mod kv;
mod lease;
mod real_etcd;
mod restart;
mod setup;
mod shutdown;
mod tls;
mod watch;

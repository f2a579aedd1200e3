//! Debian's etcd, to compare with.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use etcd_client::Client;

use crate::harness::{DEADLINE, free_port, need};

pub struct Etcd {
    process: Child,
    client_url: String,
}

impl Etcd {
    /// Starts etcd on an empty directory or a single member's data, and waits until it responds.
    pub fn start(dir: &Path, flags: &[&str]) -> Etcd {
        need("etcdctl");
        need("etcd");
        let [client_url, peer] = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port()));
        let process = Command::new("etcd")
            .arg("--data-dir")
            .arg(dir)
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &format!("default={peer}")])
            .args(flags)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let etcd = Etcd { process: process.expect("installed"), client_url };
        let deadline = Instant::now() + DEADLINE;
        while !etcd.etcdctl().args(["endpoint", "health"]).output().expect("installed").status.success() {
            assert!(Instant::now() < deadline, "etcd did not come up");
        }
        etcd
    }

    pub async fn client(&self) -> Client {
        Client::connect([&self.client_url], None).await.expect("a valid endpoint")
    }

    pub fn etcdctl(&self) -> Command {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").args(["--endpoints", &self.client_url]);
        command
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.process.kill().expect("running");
        self.process.wait().expect("killed");
    }
}

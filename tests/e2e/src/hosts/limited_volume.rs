//! PostgreSQL on a limited volume of an emulated worker, whose kernel can grow a mounted file system and whose power
//! cut loses unsynced writes. The client runs outside the machine.

use std::process::Command;

use anyhow::{Context as _, ensure};

use super::emulator::NAME;
use super::founding::{CONFIGURATION, INIT, join};
use super::machine::IMAGES;
use super::machines::{Hosts, address};
use crate::cluster::{Background, PATIENCE, eventually};

const POSTGRES: &str = include_str!("../../../volumes/postgres.yaml");
const SETTINGS: [(&str, &str); 5] = [
    ("@CLASS@", "local-limited"),
    ("@SIZE@", "128Mi"),
    ("@PORT@", "5432"),
    ("@WAL_MIB@", "1"),
    ("@IMAGE@", "busybox:1.36"),
];
const EXPAND: &str = r#"kubectl patch pvc data-local-limited-0 -p '{"spec": {"resources": {"requests": {"storage": "512Mi"}}}}'
kubectl wait pvc/data-local-limited-0 --for=jsonpath={.status.capacity.storage}=512Mi --timeout=300s"#;
const CONTAINER: &str = "kubectl get pod local-limited-0 -o jsonpath={.status.containerStatuses[0].containerID}";
/// The volume, as the node sees it.
const ENTER: &str = "cd /var/lib/kubelet/pods/*/volumes/kubernetes.io~local-volume/pvc-*";

fn psql() -> String {
    format!("/usr/lib/postgresql/15/bin/psql -XAtq -v ON_ERROR_STOP=1 -U postgres -h {}", address(NAME))
}

/// Retries until the database answers.
fn query(h: &Hosts, sql: &str) -> anyhow::Result<String> {
    eventually(10 * PATIENCE, || h.sh("cp-1", &format!("timeout 120 {} -c '{sql}'", psql())))
}

/// Inserts consecutive rows, and prints each one after its commit.
fn start_writer() -> anyhow::Result<Background> {
    let statements = r#"seq 1000000 | sed "s/.*/insert into ledger values (&, repeat('x', 1500)); select &;/""#;
    let mut writer = Command::new("bash");
    writer.args(["-c", &format!("exec {} < <({statements})", psql())]);
    Background::start(writer)
}

fn acknowledged(writer: &Background) -> u64 {
    writer.text().lines().filter_map(|line| line.parse().ok()).max().unwrap_or(0)
}

fn await_rows(writer: &Background, count: u64) -> anyhow::Result<()> {
    let wanted = acknowledged(writer) + count;
    eventually(4 * PATIENCE, || (acknowledged(writer) >= wanted).then_some(()).with_context(|| writer.text()))
}

pub fn limited_volumes_grow_online_and_survive_a_power_cut(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.clear_machines()?;
    h.package("1")?;
    h.provision("cp-1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    h.sh("cp-1", INIT)?;
    h.boot_machines(&[NAME], "maxcpus=2")?;
    h.sh(NAME, IMAGES)?;
    join(h, NAME, "cp-1")?;
    let manifest = SETTINGS.iter().fold(POSTGRES.to_owned(), |text, (name, value)| text.replace(name, value));
    std::fs::write(h.shared().join("postgres.yaml"), manifest)?;
    h.sh("cp-1", "kubectl apply -f /mnt/shared/postgres.yaml")?;
    query(h, "create table if not exists ledger (id bigint primary key, pad text)")?;
    h.refused(NAME, &format!("({ENTER}; fallocate -l 200M filler; status=$?; rm filler; sync; exit $status)"))?;

    let (writer, container) = (start_writer()?, h.awaits("cp-1", &format!("{CONTAINER} | grep ."))?);
    await_rows(&writer, 100)?;
    h.sh("cp-1", EXPAND)?;
    h.sh(NAME, &format!("{ENTER}; fallocate -l 200M filler"))?;
    await_rows(&writer, 100)?;
    ensure!(h.sh("cp-1", CONTAINER)? == container.trim(), "the expansion restarted the database");

    h.sh(NAME, &format!("{ENTER}; echo lost >unsynced"))?;
    await_rows(&writer, 20)?;
    h.boot_machines(&[NAME], "maxcpus=2")?;
    let last = acknowledged(&writer);
    drop(writer);
    let kept = query(h, &format!("select count(*) from ledger where id <= {last}"))?;
    ensure!(kept.trim() == last.to_string(), "{last} rows were acknowledged, but {kept} are left");
    println!("all {last} acknowledged rows are kept");
    h.sh(NAME, &format!("{ENTER}; test ! -s unsynced")).context("the power cut lost no unsynced write")?;
    h.sh(NAME, &format!("{ENTER}; test $(stat -c %s filler) = $((200 << 20))")).map(drop)
}

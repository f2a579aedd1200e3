//! Scheduled backups, their copies in MinIO, and the data that kubeadm must not delete.

use anyhow::{Context as _, ensure};

use super::founding::{CONFIGURATION, INIT, join};
use super::machines::Hosts;
use crate::cluster::contains;

const HOST: &str = "cp-1";
const DIRECTORY: &str = "/var/lib/kubeadm/backups";
const SETTINGS: &str = "/etc/kubernetes/backup.yaml";
/// Names have a resolution of one second.
const RUN: &str = "{ sleep 1; systemctl start kube-backup; }";
const S3: &str = "curl -fsS --cacert /srv/minio/ca.crt --aws-sigv4 aws:amz:us-east-1:s3 --user tester:test-password \
    -H x-amz-content-sha256:UNSIGNED-PAYLOAD https://127.0.0.1:9000/backups";
const MINIO: &str = "mkdir -p /srv/minio/{data,certs}; cd /srv/minio
    new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    $new -subj /CN=ca -keyout ca.key -out ca.crt
    $new -subj /CN=minio -CA ca.crt -CAkey ca.key -keyout certs/private.key -out certs/public.crt \
        -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE
    systemd-run --unit minio -E HOME=/srv/minio -E MINIO_UPDATE=off -E MINIO_BROWSER=off -E MINIO_ROOT_USER=tester \
        -E MINIO_ROOT_PASSWORD=test-password /mnt/shared/minio server --address 127.0.0.1:9000 \
        --certs-dir /srv/minio/certs /srv/minio/data
    age-keygen -o /root/age.key; age-keygen -o /root/other.key";

fn doctor(h: &Hosts, expected: &[&str]) -> anyhow::Result<()> {
    contains(&h.sh(HOST, "{ kubeadm doctor || true; } | grep ' Backups  '")?, expected)
}

fn configure(h: &Hosts, settings: &str) -> anyhow::Result<()> {
    h.sh(HOST, &format!("umask 077; echo \"{settings}\" >{SETTINGS}")).map(drop)
}

/// Lists the backups that are `local` or in `s3`.
fn list(h: &Hosts, place: &str) -> anyhow::Result<Vec<String>> {
    let all = h.sh(HOST, "kubeadm scheduled-backups list")?;
    Ok(all.lines().filter_map(|line| Some(line.strip_prefix(place)?.trim().to_owned())).collect())
}

pub fn two_hosts_take_scheduled_backups(h: &Hosts) -> anyhow::Result<()> {
    h.sh(HOST, "systemctl is-active kube-backup.timer; systemd-analyze verify --man=no kube-backup.timer")?;
    h.sh(HOST, RUN)?;
    let first = list(h, "local")?.pop().context("no backup")?;
    ensure!(h.sh(HOST, &format!("stat -c %a {DIRECTORY} {first}"))? == "700\n600\n");
    configure(h, "retention: 1")?;
    h.sh(HOST, &format!("cp {first} {first}.mine; {RUN}; test ! -e {first}; rm {first}.mine"))?;
    ensure!(list(h, "local")?.len() == 1);
    doctor(h, &["ok ", "last verified backup"])?;
    h.sh(HOST, &format!("rm {SETTINGS}"))?;
    h.awaits(HOST, "curl -s 127.0.0.1:10245/metrics | grep -F 'coxswain_backup_failed{node=\"cp-1\"} 0'")?;
    h.awaits(
        HOST,
        "curl -s 127.0.0.1:10245/metrics | grep -F 'coxswain_backup_last_success_timestamp_seconds{node=\"cp-1\"}'",
    )
    .map(drop)
}

/// Starts the story of the `recovery` cases, on a cluster of a release without scheduled backups.
pub fn recovery_is_turned_on_by_an_upgrade(h: &Hosts) -> anyhow::Result<()> {
    let release = std::env::var("COXSWAIN_BEFORE_BACKUPS").context("run hack/test hosts")?;
    h.clear()?;
    std::fs::copy(release, h.shared().join("coxswain_0_any.deb"))?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    h.package("1")?;
    h.boot(HOST)?;
    h.install(HOST, "0")?;
    h.sh(
        HOST,
        &format!("{INIT}; kubectl create secret generic kept --from-literal=word=sesame; kubeadm backup /root/old.tar"),
    )?;
    h.install(HOST, "1")?;
    h.sh(
        HOST,
        "kubeadm scheduled-backups verify /root/old.tar
        cd /var/lib/kubeadm/snapshots; mkdir /opt/coxswain/mine; touch upgrade-1-mine.tar upgrade-200{1..5}0101T000000Z.tar
        kubeadm upgrade apply
        rmdir /opt/coxswain/mine; rm upgrade-1-mine.tar upgrade-2002*; test ! -e upgrade-2001*",
    )?;
    h.sh(HOST, "systemctl is-active kube-backup.timer; grep shutdownGracePeriod /opt/coxswain/current/kubelet.yaml")?;
    // What the administrator turned off stays off, whichever way it was done.
    h.sh(HOST, "kubeadm scheduled-backups disable; kubeadm upgrade apply")?;
    doctor(h, &["skip ", "to turn them on"])?;
    h.sh(HOST, &format!("kubeadm scheduled-backups enable; kubeadm upgrade rollback; {RUN}"))?;
    h.sh(HOST, "systemctl disable --now kube-backup.timer; kubeadm upgrade apply")?;
    doctor(h, &["skip ", "to turn them on"])?;
    // As after `init --skip-phases scheduled-backups`: the timer has never run.
    let hidden = "mv /var/lib/kubeadm/backups/.scheduled* /root; kubeadm upgrade apply";
    h.sh(HOST, &format!("{hidden}; mv /root/.scheduled* /var/lib/kubeadm/backups"))?;
    doctor(h, &["skip ", "to turn them on"])?;
    h.sh(HOST, "kubeadm scheduled-backups enable")?;
    doctor(h, &["ok ", "last verified backup"])
}

pub fn recovery_prunes_nothing_after_a_bad_backup(h: &Hosts) -> anyhow::Result<()> {
    let (before, keys) = (list(h, "local")?, "/etc/kubernetes/encryption.yaml");
    configure(h, "{retention: 1, maxAge: 1ms}")?;
    doctor(h, &["FAIL", "no scheduled backup has succeeded since"])?;
    configure(h, "retention: 1")?;
    h.sh(HOST, &format!("cp {keys} /root; sed -i \"s|secret: .*|secret: $(openssl rand -base64 32)|\" {keys}"))?;
    let bad = "cp /root/old.tar /root/bad.tar; if kubeadm backup /root/bad.tar; then exit 1; fi";
    let output = h.awaits(HOST, &format!("{bad}; test -s /root/bad.tar.unverified; cmp /root/{{old,bad}}.tar"))?;
    contains(&output, &["failed verification"])?;
    h.refused(HOST, RUN)?;
    doctor(h, &["FAIL", "cannot decrypt /registry/secrets/"])?;
    ensure!(list(h, "local")? == before, "a backup was pruned");
    h.sh(HOST, &format!("cp /root/encryption.yaml {keys}"))?;
    // This time the timer starts it.
    let timer = "/run/systemd/system/kube-backup.timer.d";
    h.sh(
        HOST,
        &format!(
            "mkdir {timer}; printf '[Timer]\\nOnCalendar=*:*:0/5\\nAccuracySec=1\\n' >{timer}/often.conf
            systemctl daemon-reload; systemctl restart kube-backup.timer"
        ),
    )?;
    h.awaits(HOST, &format!("test ! -e {}", before[0]))?;
    h.sh(HOST, &format!("rm -r {timer}; systemctl daemon-reload; {RUN}"))?;
    doctor(h, &["ok "])
}

pub fn recovery_overwrites_no_data(h: &Hosts) -> anyhow::Result<()> {
    let reset = "kubeadm reset --force";
    let (volumes, host) = ("/var/lib/coxswain-volumes", "/opt/coxswain/current/host.json");
    let cases: [(&str, &str, &str, &str); 5] = [
        ("cp /root/old.tar /var/lib/kube-store/b", reset, "kube-store/b holds", "rm /var/lib/kube-store/b"),
        (
            &format!("mkdir -p /var/lib/kubelet/disk {volumes}; mount --bind /var/lib/kubelet/disk {volumes}"),
            reset,
            "kubelet/disk holds",
            &format!("umount {volumes}"),
        ),
        (&format!("cp {host} /root; echo junk >{host}"), reset, "is corrupt", &format!("cp /root/host.json {host}")),
        (
            "mv /etc/kubernetes/encryption.yaml /root",
            "kubeadm init phase control-plane all",
            "would not decrypt",
            "mv /root/encryption.yaml /etc/kubernetes",
        ),
        (
            "cd /etc/kubernetes; mv kube-store.env /root; printf %.64s \"$(sha256sum /root/old.tar)\" >restoring",
            "kubeadm restore /root/old.tar",
            "holds a store that has run",
            "cd /etc/kubernetes; mv /root/kube-store.env .; rm restoring",
        ),
    ];
    for (prepare, command, refusal, undo) in cases {
        h.sh(HOST, prepare)?;
        contains(&h.refused(HOST, command)?, &[refusal])?;
        h.sh(HOST, undo)?;
    }
    h.sh(HOST, "kubectl get secret kept").map(drop)
}

pub fn recovery_restores_from_s3(h: &Hosts) -> anyhow::Result<()> {
    std::fs::copy(std::env::var("COXSWAIN_MINIO").context("run hack/test hosts")?, h.shared().join("minio"))?;
    h.sh(HOST, MINIO)?;
    h.awaits(HOST, &format!("{S3} -X PUT"))?;
    let settings = "{retention: 1, s3: {endpoint: 'https://127.0.0.1:9000', caFile: /srv/minio/ca.crt, bucket: backups, \
        folder: a/b, retention: 2, accessKey: tester, secretKey: test-password, recipients: [$(age-keygen -y /root/age.key)]}}";
    for (good, bad, error) in
        [("test-password", "wrong", "SignatureDoesNotMatch"), ("caFile: /srv/minio/ca.crt,", "", "certificate")]
    {
        let before = h.sh(HOST, &format!("ls {DIRECTORY}"))?;
        configure(h, &settings.replace(good, bad))?;
        h.refused(HOST, RUN)?;
        doctor(h, &["FAIL", error])?;
        ensure!(h.sh(HOST, &format!("ls {DIRECTORY}"))? != before, "no local backup was taken");
    }
    configure(h, settings)?;
    let foreign = "scheduled-cp-1-00000000-20010101T000000Z.tar.age";
    h.sh(HOST, &format!("{S3}/a/b/{foreign} -T /etc/hostname; {RUN}; {RUN}; {RUN}"))?;
    let (copies, local) = (list(h, "s3")?, list(h, "local")?.concat());
    ensure!(copies.len() == 3 && copies[0] == foreign, "{copies:?}");
    h.sh(HOST, &format!("{S3}/a/b/{} | age -d -i /root/age.key | cmp - {local}", copies[2]))?;
    h.sh(
        HOST,
        &format!(
            "kubectl delete secret kept; install -D /etc/hostname /var/lib/coxswain-volumes/v/data
            kubeadm reset --force; mv {SETTINGS} /root; rmdir /etc/kubernetes"
        ),
    )?;
    h.refused(HOST, "systemctl is-enabled kube-backup.timer")?;
    let download =
        format!("kubeadm scheduled-backups download {} /root/s3.tar --config /root/backup.yaml --identity", copies[2]);
    contains(&h.refused(HOST, &format!("{download} /root/other.key"))?, &["cannot decrypt"])?;
    h.sh(
        HOST,
        &format!(
            "{download} /root/age.key; install -D /etc/hostname /etc/kubernetes/encryption.yaml
            kubeadm restore /root/s3.tar; kubectl get secret kept -o yaml | grep c2VzYW1l
            cmp /etc/hostname /var/lib/kubeadm/snapshots/replaced-*/encryption.yaml"
        ),
    )?;
    h.awaits(HOST, &format!("systemctl is-active kube-backup.timer; {RUN}"))?;
    ensure!(list(h, "s3")?.len() == 4, "a copy from before the restore was pruned");
    h.sh(HOST, &format!("ls {local} /var/lib/coxswain-volumes/v/data; rm {SETTINGS}; systemctl stop minio")).map(drop)
}

pub fn recovery_is_scheduled_on_a_control_plane_that_joins(h: &Hosts) -> anyhow::Result<()> {
    h.provision("cp-2")?;
    // Tokens are signed only once the restored Lease of the previous controller manager has expired.
    h.sh(HOST, "kubectl create namespace restored")?;
    h.awaits(HOST, "kubectl -n restored get serviceaccount default")?;
    join(h, "cp-2", HOST)?;
    h.sh("cp-2", &format!("systemctl is-active kube-backup.timer; {RUN}; kubeadm scheduled-backups disable"))?;
    h.refused("cp-2", "systemctl is-active kube-backup.timer").map(drop)
}

//! Clusters that are created from the files in `deploy/`, and then maintained with `kubeadm fleet`.

use std::process::Command;

use anyhow::{Context, ensure};
use host_setup::system::in_parallel;

use super::fleet::{completes, package, shows};
use super::founding::{CONFIGURATION, well};
use super::load;
use super::machines::{GATEWAY, Hosts, NAMES, address, outside};
use crate::cluster::{Background, PATIENCE, contains, eventually};

const CP: &str = "cp-1";
const CONTROL_PLANES: [&str; 3] = [CP, "cp-2", "cp-3"];
/// Replaces the application's image in the files that follow.
const TEST_IMAGE: &str = "sed -i 's|nginx:stable|coxswain/web:v1|; s|containerPort: 80|&80|'";
const ROLLED_OUT: &str = "kubectl rollout status deployment/web --timeout=10s";
/// The other data sources would probe metadata addresses, and the other modules would change disks and users.
const CLOUD_CONFIG: &str = "datasource_list: [NoCloud]
network: {config: disabled}
system_info: {distro: debian}
cloud_init_modules: [write-files]
cloud_config_modules: [runcmd]
cloud_final_modules: [scripts-user]
";

/// Removes all hosts, and puts a release's files in the shared directory unless they are there.
fn begin(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    if !h.shared().join("SHA256SUMS").exists() {
        package(h, "1", &[])?;
        let script = h.cluster.root().join("deploy/install.sh");
        outside(&format!("cd {:?}; cp {script:?} .; sha256sum coxswain-1-linux-*.tar.gz >SHA256SUMS", h.shared()))?;
    }
    Ok(())
}

pub fn unattended_hosts_boot_at_once_with_cloud_init(h: &Hosts) -> anyhow::Result<()> {
    begin(h)?;
    let (shared, deploy) = (h.shared(), h.cluster.root().join("deploy"));
    let packages = std::env::var("COXSWAIN_CLOUD_INIT").context("run hack/test hosts")?;
    std::fs::write(shared.join("cloud.cfg"), CLOUD_CONFIG)?;
    std::fs::write(shared.join("kubeadm.yaml"), CONFIGURATION)?;
    // The commands come from the file's own comment.
    outside(&format!(
        "cd {shared:?}; cp -r {packages:?} cloud-init; cp {deploy:?}/cloud-init/user-data.yaml .
        tarball=$(echo coxswain-1-linux-*.tar.gz); {TEST_IMAGE} user-data.yaml
        sed -i 's| init --token| init --config /mnt/shared/kubeadm.yaml --token|' user-data.yaml
        sed -n 's/^#   //p' user-data.yaml | sed \"s|ADDRESS-OF[A-Z-]*|{}|; s|URL-OF[A-Z-]*|http://{GATEWAY}:8000|
            s|FILE-NAME|$tarball|\" | bash -e",
        address(CP)
    ))?;
    let mut server = Command::new("busybox");
    server.args(["httpd", "-f", "-p", &format!("{GATEWAY}:8000"), "-h"]).arg(&shared);
    let _server = Background::start(server)?;
    let roles = [(CP, "first"), ("cp-2", "control-plane"), ("cp-3", "control-plane"), ("node-1", "worker")];
    for (host, role) in roles {
        h.boot(host)?;
        let seed = format!(
            "for deb in /mnt/shared/cloud-init/*.deb; do dpkg-deb --fsys-tarfile $deb | tar -x --keep-directory-symlink -C /; done
            rm -r /etc/cloud/cloud.cfg.d /lib/systemd/system-generators/cloud-init*; cp /mnt/shared/cloud.cfg /etc/cloud
            install -D /mnt/shared/{role}.yaml /var/lib/cloud/seed/nocloud/user-data
            echo 'instance-id: {host}' >/var/lib/cloud/seed/nocloud/meta-data"
        );
        h.sh(host, &seed)?;
    }
    let stages = "for stage in 'init --local' init 'modules --mode config' 'modules --mode final'; do
        cloud-init $stage 2>&1 | sed /DEBUG/d; done";
    in_parallel(roles, |(host, _)| h.sh(host, stages)).into_iter().try_for_each(|result| result.map(drop))?;
    h.awaits(CP, &format!("{ROLLED_OUT}; test $(kubectl get nodes | grep -cw Ready) = 4"))?;
    h.sh(CP, "cmp /mnt/shared/ca.crt /etc/kubernetes/pki/ca.crt")?;
    h.refused(
        "node-1",
        "grep -rF \"$(sed -n 's/.*echo \\(.*\\) | base64.*/\\1/p' /mnt/shared/first.yaml)\" /var/lib/cloud",
    )?;
    well(h)
}

/// Runs the playbook, and returns the hosts that it has changed.
fn play(h: &Hosts) -> anyhow::Result<Vec<&'static str>> {
    let output = outside(&format!(
        "cd {:?}/ansible; export LC_ALL=C.UTF-8 ANSIBLE_HOME=$PWD/home ANSIBLE_PIPELINING=1
        ANSIBLE_SSH_EXECUTABLE=$PWD/ssh ANSIBLE_SSH_TRANSFER_METHOD=piped ansible-playbook -u root -i inventory.ini \
            cluster.yaml -e tarball=$(realpath ../coxswain-1-linux-*.tar.gz) -e ansible_python_interpreter=/usr/bin/python3 | cat",
        h.shared()
    ))?;
    let (_, recap) = output.split_once("PLAY RECAP").context("no recap")?;
    let is_changed = |host: &&str| recap.lines().any(|line| line.starts_with(host) && !line.contains("changed=0 "));
    Ok(NAMES.into_iter().filter(is_changed).collect())
}

pub fn unattended_ansible_changes_nothing_the_second_time(h: &Hosts) -> anyhow::Result<()> {
    begin(h)?;
    NAMES.into_iter().try_for_each(|host| h.boot(host))?;
    // Ansible's last two arguments to ssh are the host and the command.
    outside(&format!(
        r#"cd {:?}; cp -r {:?}/deploy/ansible .; cd ansible; {TEST_IMAGE} apply/web.yaml
        printf '#!/bin/bash\nexec %s/.hosts/host %s run "${{@: -2:1}}" sh -c "${{@: -1}}"\n' $(realpath ../..){{,}} >ssh
        chmod +x ssh"#,
        h.shared(),
        h.cluster.root()
    ))?;
    std::fs::write(h.shared().join("ansible/kubeadm.yaml"), CONFIGURATION)?;
    assert_eq!(play(h)?, NAMES[..4]);
    h.awaits(CP, ROLLED_OUT)?;
    let expire = r#"for secret in $(kubectl -n kube-system get secrets -o name | grep bootstrap-token); do
        kubectl -n kube-system patch $secret -p '{"stringData": {"expiration": "2020-01-01T00:00:00Z"}}' || true; done"#;
    h.sh(CP, expire)?;
    h.awaits(CP, "test -z \"$(kubectl -n kube-system get secrets -o name | grep bootstrap-token)\"")?;
    let changed = play(h)?;
    ensure!(changed.is_empty(), "the second run changed {changed:?}");
    h.sh("cp-2", "echo 'kind: [' >/etc/kubernetes/apply/broken.yaml")?;
    h.awaits("cp-2", "(kubeadm doctor --no-pods || true) | grep 'FAIL  Manifests.*broken.yaml'")?;
    h.sh("cp-2", "rm /etc/kubernetes/apply/broken.yaml")?;
    outside(&format!("echo node-2 >>{:?}/ansible/inventory.ini", h.shared()))?;
    assert_eq!(play(h)?, ["node-2"]);
    well(h)
}

pub fn unattended_revocation_ends_connections_to_every_api_server(h: &Hosts) -> anyhow::Result<()> {
    let servers = CONTROL_PLANES.map(address).join(" ");
    let script = format!(
        "kubeadm users add ann --role edit -n default --file /root/ann.conf; mkdir /root/ann; cd /root/ann
        for server in {servers}; do
            ann=\"kubectl --kubeconfig /root/ann.conf --server https://$server:6443\"
            $ann get services --watch >watch.$server 2>&1 &
            $ann exec deployment/web -- sh -c 'echo NAME; sleep 100' >exec.$server 2>&1 &
        done
        timeout 60 sh -c 'until [ $(grep -l NAME * | wc -l) = 6 ]; do sleep 0.1; done'
        kubeadm users revoke ann
        timeout 5 sh -c 'while pgrep -x kubectl; do sleep 0.1; done'"
    );
    h.sh(CP, &script).map(drop)
}

/// Returns the host and the name of each unit that `work` restarts.
fn restarts(h: &Hosts, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<Vec<String>> {
    let script = "for unit in $(basename -s .env /opt/coxswain/current/*.env | grep -v kube-certs); do
        echo $(cat /etc/hostname) $unit:$(systemctl show -P InvocationID $unit); done";
    let invocations = || NAMES.into_iter().map(|host| h.sh(host, script)).collect::<anyhow::Result<String>>();
    let before = invocations()?;
    work()?;
    let after = invocations()?;
    let new = after.lines().filter(|line| !before.contains(line));
    Ok(new.filter_map(|line| Some(line.split_once(':')?.0.to_owned())).collect())
}

pub fn unattended_orders_carry_files_and_restart_only_affected_daemons(h: &Hosts) -> anyhow::Result<()> {
    const POLICY: &str = "/etc/audit-policies/own.yaml";
    const APPLY: &str = "kubeadm fleet apply --yes --no-wait --batch-size 2 --config /root/new.yaml";
    let enable = h.sh(CP, "kubeadm fleet init | tail -n 1")?;
    for host in NAMES {
        h.sh(host, &enable).and_then(|_| shows(h, &format!("{host} .* Idle")))?;
    }
    let flag = format!("apiServer: {{extraArgs: [{{name: audit-policy-file, value: {POLICY}}}]}}");
    h.sh(CP, &format!("mkdir /etc/audit-policies; cat /root/coxswain/kubeadm.yaml - <<<'{flag}' >/root/new.yaml"))?;
    let write = |host: &str, level: &str| {
        h.sh(
            host,
            &format!("echo '{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{{level: {level}}}]}}' >{POLICY}"),
        )
    };
    let all_have = |level: &str| {
        CONTROL_PLANES.iter().try_for_each(|host| h.sh(host, &format!("grep {level} {POLICY}")).map(drop))
    };
    // The second order changes only the file.
    for level in ["Metadata", "None"] {
        write(CP, level)?;
        let restarted = restarts(h, || contains(&h.sh(CP, APPLY)?, &[POLICY]).and_then(|()| completes(h)))?;
        assert_eq!(restarted, CONTROL_PLANES.map(|host| format!("{host} kube-apiserver")));
        all_have(level)?;
    }
    h.sh("node-1", "! grep -r 'kind: Policy' /opt/coxswain/fleet && test ! -e /etc/audit-policies")?;

    h.sh(CP, "cp /root/new.yaml /var/lib/kubeadm/fleet.key /mnt/shared")?;
    let apply = format!("{APPLY} --key /mnt/shared/fleet.key");
    write("cp-3", "Wrong")?;
    h.sh("cp-3", "cp /mnt/shared/new.yaml /root")?;
    contains(&h.refused("cp-3", &apply)?, &["kube-apiserver: ", POLICY])?;

    // cp-1 goes first, lacks a file that is not copied, and must get its own policy back.
    write("cp-3", "Request")?;
    let add_flag = "sed -i '/^apiServer/s|extraArgs: .|&{name: token-auth-file, value: /usr/tokens}, |' /root/new.yaml";
    let output = h.sh("cp-3", &format!("touch /usr/tokens; {add_flag}; {apply} 2>&1"))?;
    contains(&output, &["/usr/tokens is not copied"])?;
    contains(&shows(h, "is complete|has stopped")?, &["because cp-1 failed", "rolled back"])?;
    write("cp-3", "None")?;
    all_have("None")?;
    h.sh(CP, APPLY).and_then(|_| completes(h))?;
    let changed = play(h)?;
    ensure!(changed.is_empty(), "the playbook changed {changed:?}");
    well(h)
}

/// Calls the Service without retrying, and finishes its request when it is evicted.
const CLIENT: &str = r#"kubectl apply -f - <<'END'
apiVersion: apps/v1
kind: Deployment
metadata: {name: client}
spec:
  replicas: 2
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      volumes: [{name: shared, hostPath: {path: /mnt/shared}}]
      containers:
        - name: client
          image: coxswain/web:v1
          volumeMounts: [{name: shared, mountPath: /shared}]
          command:
            - sh
            - -c
            - |
              trap exit TERM
              while :; do timeout 5 wget -q -O /dev/null http://$WEB_SERVICE_HOST; echo $?; sleep 0.1; done >>/shared/requests 2>&1
END
kubectl rollout status deployment/client --timeout=90s"#;

/// Powers on each host that has shut down until the order ends. Returns them in that order.
fn follow_reboots(h: &Hosts) -> anyhow::Result<Vec<&'static str>> {
    let mut rebooted = Vec::new();
    loop {
        let down = eventually(10 * PATIENCE, || {
            let down = Vec::from_iter(NAMES.into_iter().filter(|host| h.has_shut_down(host)));
            let has_ended = || h.sh("cp-3", "sleep 1; kubeadm fleet status | grep -E 'is complete|has stopped'");
            if down.is_empty() { has_ended().map(|_| down) } else { Ok(down) }
        })?;
        let [host] = down[..] else {
            ensure!(down.is_empty(), "{down:?} are down together");
            return completes(h).map(|()| rebooted);
        };
        h.power_off(host).and_then(|()| h.boot(host))?;
        rebooted.push(host);
    }
}

pub fn unattended_reboot_of_all_hosts_drops_no_request(h: &Hosts) -> anyhow::Result<()> {
    h.sh(CP, "kubectl run bare --image=coxswain/web:v1; kubectl wait --for=condition=Ready pod/bare --timeout=90s")?;
    contains(&h.sh(CP, "kubeadm fleet reboot --dry-run")?, &["default/bare", "it has no controller"])?;
    h.sh(CP, &format!("kubectl delete pod bare --now; {CLIENT}"))?;
    let rebooted = |flags: &str| {
        h.sh(CP, &format!("kubeadm fleet reboot --yes --no-wait {flags}"))?;
        h.awaits("cp-3", "kubeadm fleet status | grep 'reboot is in progress'")?;
        follow_reboots(h)
    };
    load::unharmed(&h.kubeconfig(CP), || {
        assert_eq!(rebooted("")?, NAMES);
        h.sh("node-1", "touch /run/reboot-required")?;
        assert_eq!(rebooted("--if-required")?, ["node-1"]);
        Ok(())
    })?;
    let requests = std::fs::read_to_string(h.shared().join("requests"))?;
    let (answered, failed): (Vec<_>, Vec<_>) = requests.lines().partition(|status| *status == "0");
    println!("  {} requests to the Service, {} failed", answered.len(), failed.len());
    ensure!(failed.is_empty() && !answered.is_empty(), "{failed:#?}");
    h.refused(CP, "kubectl get nodes | grep SchedulingDisabled")?;
    well(h)
}

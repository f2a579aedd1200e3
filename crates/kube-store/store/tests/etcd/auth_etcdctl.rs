//! Runs the same `etcdctl` commands against this store and, if it is installed, against etcd. The expected output is
//! etcd's.

use std::process::Command;

use crate::harness::{Server, need};
use crate::real_etcd::Etcd;

/// Command lines and their expected output, in order.
const SCRIPT: [(&str, &str); 48] = [
    ("auth enable", "etcdserver: root user does not exist"),
    ("user add root:pw", "User root created"),
    ("user add root:pw", "etcdserver: user name already exists"),
    ("role add root", "Role root created"),
    ("user grant-role root root", "Role root is granted to user root"),
    ("user add ann:pw", "User ann created"),
    ("user add cert --no-password", "User cert created"),
    ("role add app", "Role app created"),
    ("role add app", "etcdserver: role name already exists"),
    ("role grant-permission app --prefix read app/", "Role app updated"),
    ("role grant-permission app readwrite app/lock", "Role app updated"),
    ("role grant-permission app write app/w app/z", "Role app updated"),
    ("role grant-permission none read x", "etcdserver: role name not found"),
    (
        "role get app",
        "Role app\nKV Read:\n\t[app/, app0) (prefix app/)\n\tapp/lock\nKV Write:\n\tapp/lock\n\t[app/w, app/z)",
    ),
    ("role get none", "etcdserver: role name not found"),
    ("user grant-role ann none", "etcdserver: role name not found"),
    ("user grant-role none app", "etcdserver: user name not found"),
    ("user revoke-role ann app", "etcdserver: role is not granted to the user"),
    ("user grant-role ann app", "Role app is granted to user ann"),
    ("user list", "ann\ncert\nroot"),
    ("role list", "app\nroot"),
    ("put app/x 1", "OK"),
    ("auth enable", "Authentication Enabled"),
    ("get app/x", "etcdserver: user name is empty"),
    ("--user ann:no get app/x", "etcdserver: authentication failed, invalid user ID or password"),
    ("--user none:pw get app/x", "etcdserver: authentication failed, invalid user ID or password"),
    ("--user ann:pw get app/x", "app/x\n1"),
    ("--user ann:pw get --prefix app", "etcdserver: permission denied"),
    ("--user ann:pw put app/a 2", "etcdserver: permission denied"),
    ("--user ann:pw put app/w 2", "OK"),
    ("--user ann:pw put app/z 2", "etcdserver: permission denied"),
    ("--user ann:pw del --from-key app/w", "etcdserver: permission denied"),
    ("--user ann:pw user get ann", "User: ann\nRoles: app"),
    ("--user ann:pw user get root", "etcdserver: permission denied"),
    ("--user ann:pw user list", "etcdserver: permission denied"),
    ("--user ann:pw role get app", "Role app\nKV Read:"),
    ("--user ann:pw auth disable", "etcdserver: permission denied"),
    ("--user ann:pw endpoint hashkv", "permission denied"),
    ("--user ann:pw watch --rev 1 other", "etcdserver: permission denied"),
    // This command first lists the members without authenticating.
    ("--user root:pw endpoint health --cluster", "is healthy"),
    ("--user root:pw user delete root", "etcdserver: invalid auth management"),
    ("--user root:pw role revoke-permission app app/lock", "Permission of key app/lock is revoked from role app"),
    ("--user ann:pw put app/lock 2", "etcdserver: permission denied"),
    ("--user root:pw role delete app", "Role app deleted"),
    ("--user ann:pw get app/x", "etcdserver: permission denied"),
    ("--user root:pw auth disable", "Authentication Disabled"),
    ("--user ann:pw get app/x", "app/x\n1"),
    ("get app/x", "app/x\n1"),
];

fn check(etcdctl: impl Fn() -> Command) {
    for (line, expected) in SCRIPT {
        let output = etcdctl().env("ETCDCTL_API", "3").args(line.split(' ')).output().expect("installed");
        let said = [output.stdout, output.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        assert!(said.contains(expected), "etcdctl {line}: {said}");
    }
}

#[test]
fn the_script_runs_against_this_store() {
    need("etcdctl");
    let server = Server::start(&["--bcrypt-cost", "4"]);
    check(|| {
        let mut command = Command::new("etcdctl");
        command
            .args(["--endpoints", &format!("127.0.0.1:{}", server.port)])
            .args(["--cacert".as_ref(), server.path("ca.crt").as_os_str()])
            .args(["--cert".as_ref(), server.path("tls.crt").as_os_str()])
            .args(["--key".as_ref(), server.path("tls.key").as_os_str()]);
        command
    });
}

#[test]
fn etcd_gives_the_same_output() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let etcd = Etcd::start(dir.path(), &["--bcrypt-cost", "4"]);
    check(|| etcd.etcdctl());
}

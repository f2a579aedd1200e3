//! Adds the user's connection flags to a suggested command, so that it reaches the same cluster as the same user.

use crate::syntax::text::shell_word;

/// kubectl's flags, and Helm's names for them.
const HELM_FLAGS: [(&str, &str); 8] = [
    ("--kubeconfig", "--kubeconfig"),
    ("--context", "--kube-context"),
    ("--server", "--kube-apiserver"),
    ("--as", "--kube-as-user"),
    ("--as-group", "--kube-as-group"),
    ("--certificate-authority", "--kube-ca-file"),
    ("--insecure-skip-tls-verify", "--kube-insecure-skip-tls-verify"),
    ("--tls-server-name", "--kube-tls-server-name"),
];

/// `flag` has the form `--NAME=VALUE`. A command that cannot take the flag is cleared.
pub fn add(command: &mut String, flag: &str) {
    let (word, (name, value)) = (shell_word(flag), flag.split_once('=').unwrap_or((flag, "true")));
    if command.starts_with("helm ") {
        match HELM_FLAGS.iter().find(|(known, _)| *known == name) {
            Some((_, name)) => *command += &format!(" {}", shell_word(&format!("{name}={value}"))),
            None => command.clear(),
        }
    } else if let Some((print, apply)) = command.rsplit_once(" | kubectl ").filter(|_| command.starts_with("coxswain "))
    {
        *command = format!("{print} {word} | kubectl {apply} {word}");
    } else if command.starts_with("kubectl auth can-i") && name.starts_with("--as") {
        // Add no `--as` flag: `kubectl auth can-i` already impersonates the ServiceAccount that it checks.
    } else if !command.is_empty() {
        *command += &format!(" {word}");
    }
}

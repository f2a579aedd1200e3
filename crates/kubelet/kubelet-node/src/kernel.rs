//! `protectKernelDefaults`: checks the sysctls that a kubelet expects. Upstream sets them unless that field is true;
//! this kubelet never does.

use anyhow::ensure;

/// Each sysctl with its minimum and maximum value.
const EXPECTED_SYSCTLS: [(&str, i64, i64); 6] = [
    ("vm/overcommit_memory", 1, 1),
    ("vm/panic_on_oom", 0, 0),
    ("kernel/panic", 10, 10),
    ("kernel/panic_on_oops", 1, 1),
    ("kernel/keys/root_maxkeys", 1_000_000, i64::MAX),
    ("kernel/keys/root_maxbytes", 25_000_000, i64::MAX),
];

pub fn check() -> anyhow::Result<()> {
    let mismatches = mismatched_sysctls(kubelet_common::machine::sysctl);
    ensure!(
        mismatches.is_empty(),
        "protectKernelDefaults: invalid kernel flags; to fix them, run: sysctl -w {}",
        mismatches.join(" ")
    );
    Ok(())
}

/// Returns the expected setting of each sysctl that is out of range. Those that the kernel lacks are skipped.
fn mismatched_sysctls(read: impl Fn(&str) -> Option<i64>) -> Vec<String> {
    let mismatches = EXPECTED_SYSCTLS
        .iter()
        .filter(|(key, min, max)| read(key).is_some_and(|value| !(*min..=*max).contains(&value)));
    mismatches.map(|(key, min, _)| format!("{}={min}", key.replace('/', "."))).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_mismatch_names_the_expected_value() {
        assert_eq!(super::mismatched_sysctls(|key| key.starts_with("vm/").then_some(0)), ["vm.overcommit_memory=1"]);
    }
}

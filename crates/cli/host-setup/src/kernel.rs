//! Checks that the running kernel has the modules and cgroup controllers that a node needs.
//!
//! Only what is known to be absent is reported. Nothing is loaded or changed.
//!
//! Except for `overlay` and `br_netfilter`, the kernel loads the modules on first use.

use std::collections::BTreeSet;
use std::path::Path;

use crate::{files, system};

/// A feature of a node that needs kernel modules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// containerd's `overlayfs` snapshotter.
    Overlay,
    /// kube-podnet's bridge and masquerading.
    PodNetwork,
    /// kube-podnet's NetworkPolicy and spoofing protection.
    PodIsolation,
    /// kube-podnet's `vxlan` mode.
    Vxlan,
    /// kube-podnet's `wireguard` mode.
    Wireguard,
    /// kube-proxy's `iptables` mode.
    IptablesProxy,
    /// kube-proxy's `nftables` mode.
    NftablesProxy,
}

use Feature::{IptablesProxy, NftablesProxy, Overlay, PodIsolation, PodNetwork, Vxlan, Wireguard};

/// Each module, its option in the kernel's configuration, and the features that need it.
const MODULES: &[(&str, &str, &[Feature])] = &[
    ("overlay", "OVERLAY_FS", &[Overlay]),
    ("bridge", "BRIDGE", &[PodNetwork]),
    ("br_netfilter", "BRIDGE_NETFILTER", &[PodNetwork]),
    ("veth", "VETH", &[PodNetwork]),
    ("vxlan", "VXLAN", &[Vxlan]),
    ("wireguard", "WIREGUARD", &[Wireguard]),
    ("sch_ingress", "NET_SCH_INGRESS", &[PodIsolation]),
    ("cls_bpf", "NET_CLS_BPF", &[PodIsolation]),
    ("nf_conntrack", "NF_CONNTRACK", &[PodNetwork, IptablesProxy, NftablesProxy]),
    ("nf_nat", "NF_NAT", &[PodNetwork, IptablesProxy, NftablesProxy]),
    ("nf_tables", "NF_TABLES", &[PodIsolation, NftablesProxy]),
    ("nft_ct", "NFT_CT", &[PodIsolation, NftablesProxy]),
    ("nft_fib", "NFT_FIB", &[NftablesProxy]),
    ("nft_masq", "NFT_MASQ", &[NftablesProxy]),
    ("nft_nat", "NFT_NAT", &[NftablesProxy]),
    ("nft_numgen", "NFT_NUMGEN", &[NftablesProxy]),
    ("nft_reject", "NFT_REJECT", &[NftablesProxy]),
    ("xt_MASQUERADE", "NETFILTER_XT_TARGET_MASQUERADE", &[PodNetwork, IptablesProxy]),
    ("xt_addrtype", "NETFILTER_XT_MATCH_ADDRTYPE", &[IptablesProxy]),
    ("xt_comment", "NETFILTER_XT_MATCH_COMMENT", &[PodNetwork, IptablesProxy]),
    ("xt_conntrack", "NETFILTER_XT_MATCH_CONNTRACK", &[IptablesProxy]),
    ("xt_mark", "NETFILTER_XT_MARK", &[IptablesProxy]),
    ("xt_nat", "NETFILTER_XT_NAT", &[IptablesProxy]),
    ("xt_statistic", "NETFILTER_XT_MATCH_STATISTIC", &[IptablesProxy]),
];

const CONTROLLERS: [&str; 2] = ["cpu", "memory"];

const MODULE_ADVICE: &str = "install the distribution's extra kernel modules (linux-modules-extra on Ubuntu, \
    kernel-modules-extra on RHEL), or boot a kernel that has them";
const MEMORY_ADVICE: &str = "on Raspberry Pi OS, append `cgroup_memory=1 cgroup_enable=memory` to the line in \
    /boot/firmware/cmdline.txt (/boot/cmdline.txt before Debian 12), and reboot";

/// The available information about the host's kernel.
#[derive(Default)]
struct Kernel {
    loaded: BTreeSet<String>,
    /// The built-in and installed modules, if both are listed.
    available: Option<BTreeSet<String>>,
    /// The build configuration, or nothing.
    config: String,
    /// The enabled cgroup controllers, if they are listed.
    controllers: Option<BTreeSet<String>>,
}

/// Describes each thing that the kernel lacks for these features, with its fix.
pub fn problems(features: &[Feature]) -> Vec<String> {
    Kernel::read().problems(features)
}

impl Kernel {
    fn read() -> Self {
        let release = files::text("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned();
        let list = |name: &str| files::text(Path::new("/lib/modules").join(&release).join(name)).ok();
        let config = system::run("gzip", &["-dc", "/proc/config.gz"]);
        let loaded = std::fs::read_dir("/sys/module").into_iter().flatten().flatten();
        let unified = files::text("/sys/fs/cgroup/cgroup.controllers").ok();
        let unified = unified.map(|text| text.split_whitespace().map(str::to_owned).collect());
        Self {
            loaded: loaded.filter_map(|entry| entry.file_name().into_string().ok()).collect(),
            available: list("modules.builtin")
                .zip(list("modules.dep"))
                .and_then(|(built_in, installed)| modules(&built_in, &installed)),
            config: config.or_else(|_| files::text(format!("/boot/config-{release}"))).unwrap_or_default(),
            controllers: unified.or_else(|| Some(v1_controllers(&files::text("/proc/cgroups").ok()?))),
        }
    }

    fn lacks(&self, module: &str, option: &str) -> bool {
        // Before Linux 5.2, that module was ipt_MASQUERADE.
        let is_in =
            |all: &BTreeSet<String>| all.contains(module) || all.contains(&module.replace("xt_MASQ", "ipt_MASQ"));
        let says = |line: String| self.config.lines().any(|other| other == line);
        let is_present = is_in(&self.loaded) || says(format!("CONFIG_{option}=y"));
        // A module can be added to a kernel that was built without it.
        !is_present
            && self.available.as_ref().map_or_else(|| says(format!("# CONFIG_{option} is not set")), |all| !is_in(all))
    }

    fn problems(&self, features: &[Feature]) -> Vec<String> {
        let needed = MODULES.iter().filter(|(_, _, users)| users.iter().any(|user| features.contains(user)));
        let missing = Vec::from_iter(needed.filter(|(module, option, _)| self.lacks(module, option)).map(|row| row.0));
        let mut problems = Vec::new();
        if !missing.is_empty() {
            problems.push(format!("the kernel lacks {}: {MODULE_ADVICE}", missing.join(", ")));
        }
        for name in CONTROLLERS {
            if self.controllers.as_ref().is_some_and(|enabled| !enabled.contains(name)) {
                let advice = if name == "memory" { MEMORY_ADVICE } else { "check /proc/cmdline for cgroup_disable" };
                problems.push(format!("the {name} cgroup controller is disabled: {advice}"));
            }
        }
        problems
    }
}

/// Reads the module names of `modules.builtin` and `modules.dep`. Containers may have empty files in their place.
fn modules(built_in: &str, installed: &str) -> Option<BTreeSet<String>> {
    let name = |line: &str| Some(line.split(':').next()?.rsplit('/').next()?.split_once(".ko")?.0.replace('-', "_"));
    let is_real = !built_in.trim().is_empty() && !installed.trim().is_empty();
    is_real.then(|| built_in.lines().chain(installed.lines()).filter_map(name).collect())
}

/// Reads the enabled controllers of `/proc/cgroups`.
fn v1_controllers(table: &str) -> BTreeSet<String> {
    let enabled = table.lines().filter(|line| line.split_whitespace().nth(3) == Some("1"));
    enabled.filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_is_missing_only_if_the_host_shows_that() {
        let (other, ours) = ("kernel/a/other.ko: kernel/net/sched/cls_bpf.ko", "kernel/net/sched/cls_bpf.ko.zst:");
        for (built_in, installed, config, is_missing) in [
            ("", "", "", false),
            ("", "", "CONFIG_NET_CLS_BPF=m", false),
            ("", other, "", false),
            ("", "", "# CONFIG_NET_CLS_BPF is not set", true),
            ("kernel/b.ko", other, "", true),
            ("kernel/b.ko", other, "CONFIG_NET_CLS_BPF=m", true),
            ("kernel/b.ko", other, "CONFIG_NET_CLS_BPF=y", false),
            ("kernel/net/sched/cls_bpf.ko", other, "", false),
            ("kernel/b.ko", ours, "# CONFIG_NET_CLS_BPF is not set", false),
        ] {
            let mut kernel =
                Kernel { available: modules(built_in, installed), config: config.into(), ..Kernel::default() };
            assert_eq!(kernel.lacks("cls_bpf", "NET_CLS_BPF"), is_missing, "{built_in} | {installed} | {config}");
            kernel.loaded.insert("cls_bpf".into());
            assert!(!kernel.lacks("cls_bpf", "NET_CLS_BPF"));
        }
    }

    #[test]
    fn only_the_features_in_use_are_checked() {
        let kernel = Kernel { available: modules("nf_tables.ko", "nft_ct.ko.xz:"), ..Kernel::default() };
        assert!(kernel.problems(&[]).is_empty());
        assert!(kernel.problems(&[PodIsolation])[0].starts_with("the kernel lacks sch_ingress, cls_bpf: "));
    }

    #[test]
    fn a_disabled_memory_controller_comes_with_the_fix_for_a_raspberry_pi() {
        let table = "#subsys_name\thierarchy\tnum_cgroups\tenabled\ncpu\t1\t4\t1\nmemory\t0\t1\t0\n";
        let problems = Kernel { controllers: Some(v1_controllers(table)), ..Kernel::default() }.problems(&[]);
        assert!(matches!(&problems[..], [only] if only.contains("cgroup_enable=memory")), "{problems:?}");
    }
}

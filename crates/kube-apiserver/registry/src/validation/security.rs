//! Security contexts of pods and containers.

use k8s_openapi::api::core::v1::{
    AppArmorProfile, Capabilities, PodSecurityContext, PodSpec, SeccompProfile, SecurityContext, Sysctl,
};

use super::{Error, ErrorList, Path, absent_or_one_of, items, maybe_one_of, shown, text};

const ID_RANGE: &str = "must be between 0 and 2147483647, inclusive";
const MAX_PROFILE_BYTES: usize = 4095;
const PROFILE_TYPES: [&str; 3] = ["Localhost", "RuntimeDefault", "Unconfined"];

/// Returns the name, security context and context path of every container. `spec_path` is the path of the pod's spec.
pub(super) fn contexts<'a>(spec: &'a PodSpec, spec_path: &Path) -> Vec<(&'a str, Option<&'a SecurityContext>, Path)> {
    let at = |field: &str, i: usize| spec_path.child(field).index(i).child("securityContext");
    let mut all = Vec::new();
    for (i, c) in spec.init_containers.iter().flatten().enumerate() {
        all.push((c.name.as_str(), c.security_context.as_ref(), at("initContainers", i)));
    }
    for (i, c) in spec.containers.iter().enumerate() {
        all.push((c.name.as_str(), c.security_context.as_ref(), at("containers", i)));
    }
    for (i, c) in spec.ephemeral_containers.iter().flatten().enumerate() {
        all.push((c.name.as_str(), c.security_context.as_ref(), at("ephemeralContainers", i)));
    }
    all
}

pub fn container(c: &SecurityContext, host_users: bool, path: &Path, errs: &mut ErrorList) {
    user_or_group_id(c.run_as_user, &path.child("runAsUser"), errs);
    user_or_group_id(c.run_as_group, &path.child("runAsGroup"), errs);
    proc_mount(c, host_users, &path.child("procMount"), errs);
    seccomp(&c.seccomp_profile, &path.child("seccompProfile"), errs);
    app_armor(&c.app_armor_profile, &path.child("appArmorProfile"), errs);
    if c.allow_privilege_escalation == Some(false) {
        if c.privileged == Some(true) {
            let detail = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
            errs.push(shown::invalid(path, c, detail));
        }
        if adds_capability(&c.capabilities, "CAP_SYS_ADMIN") {
            let detail = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            errs.push(shown::invalid(path, c, detail));
        }
    }
}

fn adds_capability(capabilities: &Option<Capabilities>, name: &str) -> bool {
    capabilities.iter().flat_map(|c| c.add.iter().flatten()).any(|c| c == name)
}

fn proc_mount(c: &SecurityContext, host_users: bool, path: &Path, errs: &mut ErrorList) {
    let mount = text(&c.proc_mount);
    absent_or_one_of(&c.proc_mount, &["Default", "Unmasked"], path, errs);
    if mount == "Unmasked" && host_users {
        errs.push(Error::invalid(path, mount, "`hostUsers` must be false to use `Unmasked`"));
    }
}

pub(super) fn user_or_group_id(id: Option<i64>, path: &Path, errs: &mut ErrorList) {
    if let Some(id) = id
        && !(0..=i64::from(i32::MAX)).contains(&id)
    {
        errs.push(Error::invalid(path, id, ID_RANGE));
    }
}

fn seccomp(profile: &Option<SeccompProfile>, path: &Path, errs: &mut ErrorList) {
    let Some(profile) = profile else { return };
    profile_type(&profile.type_, "seccompProfile", &path.child("type"), errs);
    let at = path.child("localhostProfile");
    match (profile.type_.as_str(), &profile.localhost_profile) {
        ("Localhost", None) => errs.push(Error::required(&at, "must be set when seccomp type is Localhost")),
        ("Localhost", Some(file)) => super::volume_mount::relative_path(file, &at, errs),
        (_, Some(_)) => errs.push(shown::invalid(&at, profile, "can only be set when seccomp type is Localhost")),
        (_, None) => {}
    }
}

fn app_armor(profile: &Option<AppArmorProfile>, path: &Path, errs: &mut ErrorList) {
    let Some(profile) = profile else { return };
    profile_type(&profile.type_, "appArmorProfile", &path.child("type"), errs);
    let at = path.child("localhostProfile");
    match (profile.type_.as_str(), profile.localhost_profile.as_deref()) {
        ("Localhost", None | Some("")) => {
            errs.push(Error::required(&at, "must be set when AppArmor type is Localhost"))
        }
        ("Localhost", Some(name)) if name.trim() != name => {
            errs.push(Error::invalid(&at, name, "must not be padded with whitespace"));
        }
        ("Localhost", Some(name)) if name.len() > MAX_PROFILE_BYTES => {
            errs.push(Error::too_long(&at, MAX_PROFILE_BYTES))
        }
        ("RuntimeDefault" | "Unconfined", Some(name)) => {
            errs.push(Error::invalid(&at, name, "can only be set when AppArmor type is Localhost"));
        }
        _ => {}
    }
}

fn profile_type(kind: &str, field: &str, path: &Path, errs: &mut ErrorList) {
    if kind.is_empty() {
        errs.push(Error::required(path, &format!("type is required when {field} is set")));
    }
    maybe_one_of(kind, &PROFILE_TYPES, path, errs);
}

/// Validates the pod's security context, also against its use of host namespaces.
pub fn pod(c: &PodSecurityContext, spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    user_or_group_id(c.fs_group, &path.child("fsGroup"), errs);
    user_or_group_id(c.run_as_user, &path.child("runAsUser"), errs);
    user_or_group_id(c.run_as_group, &path.child("runAsGroup"), errs);
    for (path, group) in items(&c.supplemental_groups, &path.child("supplementalGroups")) {
        user_or_group_id(Some(*group), &path, errs);
    }
    absent_or_one_of(
        &c.fs_group_change_policy,
        &["Always", "OnRootMismatch"],
        &path.child("fsGroupChangePolicy"),
        errs,
    );
    let policy = path.child("supplementalGroupsPolicy");
    absent_or_one_of(&c.supplemental_groups_policy, &["Merge", "Strict"], &policy, errs);
    absent_or_one_of(&c.se_linux_change_policy, &["Recursive"], &path.child("seLinuxChangePolicy"), errs);
    seccomp(&c.seccomp_profile, &path.child("seccompProfile"), errs);
    app_armor(&c.app_armor_profile, &path.child("appArmorProfile"), errs);
    sysctls(&c.sysctls, spec, &path.child("sysctls"), errs);
}

fn sysctls(list: &Option<Vec<Sysctl>>, spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let mut seen = std::collections::BTreeSet::new();
    for (path, sysctl) in items(list, path) {
        let (name, at) = (sysctl.name.as_str(), path.child("name"));
        if name.is_empty() {
            errs.push(Error::required(&at, ""));
        } else if !is_sysctl(name) {
            let detail = format!("must have at most 253 characters and match regex {SYSCTL_PATTERN}");
            errs.push(Error::invalid(&at, name, &detail));
        } else if !seen.insert(name) {
            errs.push(Error::duplicate(&at, name));
        }
        let dotted = name.replace('/', ".");
        if spec.host_network == Some(true) && dotted.starts_with("net.") {
            errs.push(Error::invalid(&at, name, "may not be specified when 'hostNetwork' is true"));
        }
        if spec.host_ipc == Some(true) && is_ipc_sysctl(&dotted) {
            errs.push(Error::invalid(&at, name, "may not be specified when 'hostIPC' is true"));
        }
    }
}

fn is_ipc_sysctl(name: &str) -> bool {
    const KERNEL: [&str; 10] =
        ["msg", "msgmax", "msgmnb", "msgmni", "sem", "shm", "shm_rmid_forced", "shmall", "shmmax", "shmmni"];
    name.starts_with("fs.mqueue.") || name.strip_prefix("kernel.").is_some_and(|rest| KERNEL.contains(&rest))
}

const SYSCTL_PATTERN: &str = "^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";

fn is_sysctl(name: &str) -> bool {
    let part = |part: &str| {
        let end = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
        let bytes = part.as_bytes();
        bytes.first().copied().is_some_and(end)
            && bytes.last().copied().is_some_and(end)
            && bytes.iter().all(|b| end(*b) || b"-_".contains(b))
    };
    name.len() <= 253 && name.split(['.', '/']).all(part)
}

//! Validates the fields that `spec.os` forbids, and the Windows options.

use k8s_openapi::api::core::v1::{PodSecurityContext, PodSpec, SecurityContext, WindowsSecurityContextOptions};

use super::{Error, ErrorList, Path, check_name, forbid_set, names, push_invalid, security};

const INVALID_USER_CHARS: &str = r#""/\:;|=,+*?<>@[]"#;
const MAX_USER_BYTES: usize = 104;
const MAX_CREDENTIAL_BYTES: usize = 64 << 10;
const NOT_ON_WINDOWS: &str = "cannot be set for a windows pod";

pub fn os_specific_fields(pod: &PodSpec, path: &Path, errs: &mut ErrorList) {
    if has_os_name(pod, "windows") {
        let set = [
            (pod.host_users.is_some(), "hostUsers"),
            (pod.host_pid == Some(true), "hostPID"),
            (pod.host_ipc == Some(true), "hostIPC"),
            (pod.share_process_namespace.is_some(), "shareProcessNamespace"),
        ];
        forbid_set(&set, NOT_ON_WINDOWS, path, errs);
    }
    host_processes(pod, path, errs);
    if let Some(context) = &pod.security_context {
        pod_context(context, pod, &path.child("securityContext"), errs);
    }
    for (_, context, path) in security::contexts(pod, path) {
        context.into_iter().for_each(|context| container_context(context, pod, &path, errs));
    }
}

fn has_os_name(pod: &PodSpec, name: &str) -> bool {
    pod.os.as_ref().is_some_and(|os| os.name == name)
}

fn pod_context(c: &PodSecurityContext, pod: &PodSpec, path: &Path, errs: &mut ErrorList) {
    c.windows_options.iter().for_each(|of| windows_options(of, pod, &path.child("windowsOptions"), errs));
    if has_os_name(pod, "windows") {
        let set = [
            (c.app_armor_profile.is_some(), "appArmorProfile"),
            (c.se_linux_options.is_some(), "seLinuxOptions"),
            (c.seccomp_profile.is_some(), "seccompProfile"),
            (c.fs_group.is_some(), "fsGroup"),
            (c.fs_group_change_policy.is_some(), "fsGroupChangePolicy"),
            (c.sysctls.is_some(), "sysctls"),
            (c.run_as_user.is_some(), "runAsUser"),
            (c.run_as_group.is_some(), "runAsGroup"),
            (c.supplemental_groups.is_some(), "supplementalGroups"),
            (c.supplemental_groups_policy.is_some(), "supplementalGroupsPolicy"),
            (c.se_linux_change_policy.is_some(), "seLinuxChangePolicy"),
        ];
        forbid_set(&set, NOT_ON_WINDOWS, path, errs);
    }
}

fn container_context(c: &SecurityContext, pod: &PodSpec, path: &Path, errs: &mut ErrorList) {
    c.windows_options.iter().for_each(|of| windows_options(of, pod, &path.child("windowsOptions"), errs));
    if has_os_name(pod, "windows") {
        let set = [
            (c.app_armor_profile.is_some(), "appArmorProfile"),
            (c.se_linux_options.is_some(), "seLinuxOptions"),
            (c.seccomp_profile.is_some(), "seccompProfile"),
            (c.capabilities.is_some(), "capabilities"),
            (c.read_only_root_filesystem.is_some(), "readOnlyRootFilesystem"),
            (c.privileged.is_some(), "privileged"),
            (c.allow_privilege_escalation.is_some(), "allowPrivilegeEscalation"),
            (c.proc_mount.is_some(), "procMount"),
            (c.run_as_user.is_some(), "runAsUser"),
            (c.run_as_group.is_some(), "runAsGroup"),
        ];
        forbid_set(&set, NOT_ON_WINDOWS, path, errs);
    }
}

fn windows_options(of: &WindowsSecurityContextOptions, pod: &PodSpec, path: &Path, errs: &mut ErrorList) {
    if has_os_name(pod, "linux") {
        errs.push(Error::forbidden(path, "windows options cannot be set for a linux pod"));
    }
    if let Some(name) = &of.gmsa_credential_spec_name {
        check_name(name, names::dns_subdomain, &path.child("gmsaCredentialSpecName"), errs);
    }
    if of.gmsa_credential_spec.as_ref().is_some_and(|given| given.len() > MAX_CREDENTIAL_BYTES) {
        let detail = "gmsaCredentialSpec size must be under 64 KiB";
        errs.push(Error::invalid(&path.child("gmsaCredentialSpec"), of.gmsa_credential_spec.as_deref(), detail));
    }
    if let Some(name) = of.run_as_user_name.as_deref().filter(|name| !name.is_empty()) {
        push_invalid(Vec::from_iter(user_name_error(name)), name, &path.child("runAsUserName"), errs);
    }
    for (value, field) in [(&of.gmsa_credential_spec, "gmsaCredentialSpec"), (&of.run_as_user_name, "runAsUserName")] {
        if value.as_deref() == Some("") {
            errs.push(Error::invalid(&path.child(field), "", &format!("{field} cannot be an empty string")));
        }
    }
}

/// The name is `USER` or `DOMAIN\USER`.
fn user_name_error(name: &str) -> Option<String> {
    let (domain, user) = name.split_once('\\').unwrap_or(("", name));
    let is_dns = || names::dns_subdomain(&domain.to_lowercase()).is_empty();
    let is_net_bios = domain.len() <= 15
        && !name.starts_with('\\')
        && !domain.starts_with('.')
        && !domain.contains(['/', ':', '*', '?', '"', '<', '>', '|']);
    let why = if name.contains(|c: char| c.is_ascii_control()) {
        "runAsUserName cannot contain control characters".to_owned()
    } else if user.contains('\\') {
        "runAsUserName cannot contain more than one backslash".to_owned()
    } else if domain.len() > 255 {
        "runAsUserName's Domain length must be under 256 characters".to_owned()
    } else if !is_net_bios && !is_dns() {
        "runAsUserName's Domain doesn't match the NetBios nor the DNS format".to_owned()
    } else if user.is_empty() {
        "runAsUserName's User cannot be empty".to_owned()
    } else if user.len() > MAX_USER_BYTES {
        format!("runAsUserName's User length must not be longer than {MAX_USER_BYTES} characters")
    } else if user.trim_matches(['.', ' ']).is_empty() {
        "runAsUserName's User cannot contain only periods or spaces".to_owned()
    } else if user.contains(|c: char| INVALID_USER_CHARS.contains(c)) {
        format!("runAsUserName's User cannot contain the following characters: {INVALID_USER_CHARS}")
    } else {
        return None;
    };
    Some(why)
}

/// Either all containers of a pod are HostProcess containers, or none is.
fn host_processes(pod: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let of_pod = pod.security_context.as_ref().and_then(|of| of.windows_options.as_ref()?.host_process);
    let (mut any, mut all) = (false, true);
    for (_, context, at) in security::contexts(pod, path) {
        let own = context.and_then(|of| of.windows_options.as_ref()?.host_process);
        if let Some((own, pod_level)) = own.zip(of_pod).filter(|(own, pod_level)| own != pod_level) {
            let detail = format!("pod hostProcess value must be identical if both are specified, was {pod_level}");
            errs.push(Error::invalid(&at.child("windowsOptions.hostProcess"), own, &detail));
        }
        let is_host_process = own.or(of_pod) == Some(true);
        any |= is_host_process;
        all &= is_host_process;
    }
    if any && !all {
        let detail = "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        errs.push(Error::invalid(path, "", detail));
    }
    if any && pod.host_network != Some(true) {
        let detail = "hostNetwork must be true if pod contains any hostProcess containers";
        errs.push(Error::invalid(&path.child("hostNetwork"), false, detail));
    }
}

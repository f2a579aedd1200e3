//! What a pod may not say once it names its operating system, and the options of Windows.

use k8s_openapi::api::core::v1::{PodSecurityContext, PodSpec, SecurityContext, WindowsSecurityContextOptions};

use super::{Error, ErrorList, Path, each, forbid_set, names};

const NOT_IN_USERS: &str = r#""/\:;|=,+*?<>@[]"#;
const NOT_ON_WINDOWS: &str = "cannot be set for a windows pod";

pub fn fields(pod: &PodSpec, path: &Path, errs: &mut ErrorList) {
    if runs_on(pod, "windows") {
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
        of_pod(context, pod, &path.child("securityContext"), errs);
    }
    for (list, field) in
        [(pod.init_containers.as_deref().unwrap_or_default(), "initContainers"), (&pod.containers, "containers")]
    {
        for (i, context) in list.iter().enumerate().filter_map(|(i, c)| Some((i, c.security_context.as_ref()?))) {
            of_container(context, pod, &path.child(field).index(i).child("securityContext"), errs);
        }
    }
}

fn runs_on(pod: &PodSpec, name: &str) -> bool {
    pod.os.as_ref().is_some_and(|os| os.name == name)
}

fn of_pod(c: &PodSecurityContext, pod: &PodSpec, path: &Path, errs: &mut ErrorList) {
    c.windows_options.iter().for_each(|of| options(of, pod, &path.child("windowsOptions"), errs));
    if runs_on(pod, "windows") {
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

fn of_container(c: &SecurityContext, pod: &PodSpec, path: &Path, errs: &mut ErrorList) {
    c.windows_options.iter().for_each(|of| options(of, pod, &path.child("windowsOptions"), errs));
    if runs_on(pod, "windows") {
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

fn options(of: &WindowsSecurityContextOptions, pod: &PodSpec, path: &Path, errs: &mut ErrorList) {
    if runs_on(pod, "linux") {
        errs.push(Error::forbidden(path, "windows options cannot be set for a linux pod"));
    }
    if let Some(name) = &of.gmsa_credential_spec_name {
        each(names::dns_subdomain(name), name, &path.child("gmsaCredentialSpecName"), errs);
    }
    if let Some(name) = &of.run_as_user_name
        && name.rsplit('\\').next().is_some_and(|user| user.contains(|c| NOT_IN_USERS.contains(c)))
    {
        let detail = format!("runAsUserName's User cannot contain the following characters: {NOT_IN_USERS}");
        errs.push(Error::invalid(&path.child("runAsUserName"), name.as_str(), &detail));
    }
    for (value, field) in [(&of.gmsa_credential_spec, "gmsaCredentialSpec"), (&of.run_as_user_name, "runAsUserName")] {
        if value.as_deref() == Some("") {
            errs.push(Error::invalid(&path.child(field), "", &format!("{field} cannot be an empty string")));
        }
    }
}

fn host_processes(pod: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let of_pod = pod.security_context.as_ref().and_then(|of| of.windows_options.as_ref()?.host_process);
    let contexts = pod.init_containers.iter().flatten().chain(&pod.containers).map(|c| c.security_context.as_ref());
    let mut own = contexts.map(|of| of?.windows_options.as_ref()?.host_process);
    if pod.host_network != Some(true) && own.any(|own| own.or(of_pod) == Some(true)) {
        let detail = "hostNetwork must be true if pod contains any hostProcess containers";
        errs.push(Error::invalid(&path.child("hostNetwork"), false, detail));
    }
}

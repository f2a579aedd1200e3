//! Ties a logged error to the setting of the pod that causes it.

use serde_json::Value;

use crate::cluster::log::{self, Failure};
use crate::cluster::object::{Object as _, containers};
use crate::evidence::investigation::Investigation;
use crate::evidence::program::{self, Program};
use crate::evidence::references;
use crate::syntax::address::{mentions, words};
use crate::syntax::{text, typos};

/// Evidence, and the fix.
type Explanation = Option<(String, &'static str)>;

const MIN_QUOTED_BYTES: usize = 3;
const MAX_SETTINGS: usize = 3;

pub fn check(cx: &mut Investigation<'_>, program: &Program<'_>) {
    let Some(problem) = program.symptom.map(|index| &mut cx.findings[index]) else { return };
    // A controller's error is about the object that it reconciles, and not about its own pod.
    let errors = || program.errors.iter().filter(|line| !line.to_lowercase().contains("reconcil"));
    if let Some((evidence, fix)) = errors().find_map(|line| explain(program, line)) {
        problem.fact(evidence).fix(fix);
    }
    let is_quoted = |text: &str| text.len() >= MIN_QUOTED_BYTES && errors().any(|line| mentions(line, text));
    let quoted = program.settings.iter().filter(|setting| is_quoted(&setting.name) || is_quoted(&setting.value));
    problem.facts(quoted.take(MAX_SETTINGS).map(|setting| format!("The error refers to {}", setting.origin)));
}

fn explain(program: &Program<'_>, line: &str) -> Explanation {
    let path = words(line).filter(|word| word.starts_with('/')).last().map(|path| path.trim_end_matches([':', '.']));
    let specific = log::classify_failure(line).and_then(|failure| match failure {
        Failure::ReadOnly => explain_read_only(program, path),
        Failure::Permission => explain_permission_denied(program, line, path),
        Failure::DiskFull => explain_disk_full(program, path),
        Failure::NoFile | Failure::Setting => explain_missing_file(program, path?),
        Failure::PortInUse => explain_port_in_use(program),
        Failure::Login | Failure::Certificate => explain_auth_failure(program),
        Failure::Memory => Some((
            format!("The container's memory limit is {}", program.spec.at("/resources/limits/memory").as_str()?),
            "Raise the memory limit or the program's heap size.",
        )),
        Failure::Architecture => Some((
            format!("The node cannot execute the program of image {}", program.spec.text("/image")),
            "Build the image for the node's CPU architecture. A script needs a #! line.",
        )),
        Failure::Forbidden | Failure::DnsLookup | Failure::Network => None,
    });
    explain_unset_variable(program, line).or(specific)
}

/// The mount that holds a path.
fn mount_of<'a>(program: &Program<'a>, path: Option<&str>) -> Option<&'a Value> {
    let path = std::path::Path::new(path?);
    let mounts = program.spec.items("/volumeMounts").filter(|mount| path.starts_with(mount.text("/mountPath")));
    mounts.max_by_key(|mount| mount.text("/mountPath").len())
}

fn own_mounts(spec: &Value) -> impl Iterator<Item = &Value> {
    spec.items("/volumeMounts").filter(|mount| !mount.text("/name").starts_with("kube-api-access-"))
}

fn describe(program: &Program<'_>, mount: &Value) -> String {
    let mut details = Vec::new();
    for (kind, source) in
        program::volume(program.pod, mount).as_object().into_iter().flatten().filter(|it| it.0 != "name")
    {
        let name = ["name", "secretName", "claimName", "path"].iter().find_map(|field| source[field].as_str());
        details.push(name.map_or_else(|| kind.clone(), |name| format!("{kind} {name}")));
        details.extend(source["sizeLimit"].as_str().map(|limit| format!("sizeLimit {limit}")));
        details.extend(source["defaultMode"].as_i64().map(|mode| format!("defaultMode 0{mode:o}")));
        details.extend((source.flag("/readOnly") || mount.flag("/readOnly")).then(|| "readOnly: true".to_owned()));
    }
    details.extend(mount["subPath"].as_str().map(|path| format!("subPath {path}")));
    format!("volume {} at mountPath {} ({})", mount.text("/name"), mount.text("/mountPath"), details.join(", "))
}

fn explain_read_only(program: &Program<'_>, path: Option<&str>) -> Explanation {
    if let Some(mount) = mount_of(program, path) {
        let fix = "Write to another volume, or remove readOnly. ConfigMap and Secret volumes are always read-only.";
        return Some((format!("The path is in {}", describe(program, mount)), fix));
    }
    let evidence = "The container sets readOnlyRootFilesystem: true, and no volume covers the path".to_owned();
    program
        .security("readOnlyRootFilesystem")
        .flag("")
        .then_some((evidence, "Mount an emptyDir where the program writes."))
}

fn explain_permission_denied(program: &Program<'_>, line: &str, path: Option<&str>) -> Explanation {
    let fields =
        ["runAsUser", "runAsGroup", "fsGroup", "capabilities", "seccompProfile"].map(|it| (it, program.security(it)));
    let set = fields.iter().filter(|(_, value)| !value.is_null()).map(|(field, value)| format!("{field}: {value}"));
    let context = format!("securityContext: {}", text::list(set));
    Some(match mount_of(program, path) {
        _ if mentions(line, "bind") || mentions(line, "listen") => {
            (context, "Listen on a port from 1024. Lower ports need the NET_BIND_SERVICE capability.")
        }
        _ if line.contains("not permitted") => {
            (context, "Add the capability that the operation needs, or change runAsUser.")
        }
        Some(mount) => (
            format!("The path is in {}; {context}", describe(program, mount)),
            "Set fsGroup or runAsUser to the files' owner, or change their mode. A script needs defaultMode 0755.",
        ),
        None => (context, "Set runAsUser to a user who may access the path, or mount a volume there."),
    })
}

fn explain_disk_full(program: &Program<'_>, path: Option<&str>) -> Explanation {
    let mounts = match mount_of(program, path) {
        None if path.is_some_and(|path| path.starts_with("/dev/shm")) => {
            return Some(("/dev/shm has 64Mi by default".to_owned(), "Mount an emptyDir with medium: Memory there."));
        }
        None => Vec::from_iter(own_mounts(program.spec)),
        Some(mount) => vec![mount],
    };
    let volumes = text::list(mounts.iter().map(|mount| describe(program, mount)));
    Some((format!("Volumes that can be full: {volumes}"), "Enlarge the volume or the node's disk, or free space."))
}

fn explain_missing_file(program: &Program<'_>, path: &str) -> Explanation {
    if path.contains("/kubernetes.io/serviceaccount") && mount_of(program, Some(path)).is_none() {
        let evidence = "No token is mounted: the pod or its ServiceAccount sets automountServiceAccountToken: false";
        return Some((evidence.to_owned(), "Set automountServiceAccountToken: true in the pod."));
    }
    let files = Vec::from_iter(program.settings.iter().filter(|it| it.is_file()).map(|it| it.name.as_str()));
    if files.contains(&path) {
        return None;
    }
    let mut parts =
        Vec::from_iter(own_mounts(program.spec).map(|mount| format!("it mounts {}", describe(program, mount))));
    parts.extend((!files.is_empty()).then(|| format!("the mounted files are {}", text::list(&files))));
    for name in program.pod.items("/spec/volumes").map(|volume| volume.text("/name")) {
        if !program.spec.items("/volumeMounts").any(|mount| mount["name"] == name) {
            parts.push(format!("volume {name} is not in its volumeMounts"));
        }
    }
    for other in containers(program.pod).filter(|other| other["name"] != program.name) {
        parts.extend(
            own_mounts(other).map(|it| format!("container {} mounts {}", other.text("/name"), describe(program, it))),
        );
    }
    let fix =
        "Correct the path, the mountPath or the key. A mount hides the files that the image has in that directory.";
    (!parts.is_empty()).then(|| (format!("The program wants {path}; {}", parts.join("; ")), fix))
}

fn explain_port_in_use(program: &Program<'_>) -> Explanation {
    if program.pod.flag("/spec/hostNetwork") {
        let evidence =
            format!("With hostNetwork: true, the pod shares the ports of node {}", program.pod.text("/spec/nodeName"));
        return Some((evidence, "Use another port, or remove hostNetwork."));
    }
    let others =
        Vec::from_iter(containers(program.pod).map(|it| it.text("/name")).filter(|name| *name != program.name));
    let evidence = format!("It shares the pod's ports with container {}", text::list(&others));
    (!others.is_empty()).then_some((evidence, "Give each container of the pod its own port."))
}

fn explain_auth_failure(program: &Program<'_>) -> Explanation {
    let secrets = Vec::from_iter(references::objects(program.pod).filter(|it| it.kind == "Secret").map(|it| it.name));
    let evidence = format!("The pod's credentials come from Secret {}", text::list(&secrets));
    (!secrets.is_empty()).then_some((evidence, "Check that they are the ones that the server expects."))
}

fn explain_unset_variable(program: &Program<'_>, line: &str) -> Explanation {
    let lowercase = line.to_lowercase();
    ["not set", "unset", "required", "missing", "defined", "keyerror", "be set", "empty"]
        .iter()
        .find(|it| lowercase.contains(**it))?;
    let is_variable = |word: &&str| word.contains('_') && !word.contains(char::is_lowercase);
    let names = || program.settings.iter().map(|setting| setting.name.as_str());
    let mut variables = line.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(is_variable);
    let name = variables.find(|name| !names().any(|known| known == *name))?;
    let others = match typos::closest(name, names()) {
        Some(other) => format!("but it sets {other}"),
        None => format!("and sets: {}", text::list(names().filter(|name| !name.is_empty() && !name.starts_with('/')))),
    };
    let has_secret = program.spec.items("/envFrom").any(|source| source.has("/secretRef"));
    let unless = if has_secret { ". Check the keys of the Secrets in envFrom" } else { "" };
    Some((
        format!("The container's env has no variable {name}, {others}{unless}"),
        "Set the variable, or correct its name.",
    ))
}

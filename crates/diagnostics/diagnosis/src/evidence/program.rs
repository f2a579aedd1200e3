//! The settings and logged errors of one container, which the checks of its program share.

use serde_json::Value;

use crate::cluster::log::{self, Failure};
use crate::cluster::object::Object as _;
use crate::cluster::source::CONFIG_MAP;
use crate::evidence::investigation::Investigation;
use crate::findings::problem::Certainty;
use crate::syntax::address::{self, Address};

/// Larger files are data rather than configuration.
const MAX_FILE_BYTES: usize = 16 << 10;
const MAX_SETTINGS: usize = 300;

/// A variable, a mounted file or the command line. Values from Secrets are left empty.
pub(crate) struct Setting {
    /// The variable's name or the file's path. Empty for the command line.
    pub name: String,
    pub value: String,
    /// For example "variable A from ConfigMap b".
    pub origin: String,
}

impl Setting {
    pub fn is_file(&self) -> bool {
        self.name.starts_with('/')
    }
}

pub(crate) struct Program<'a> {
    pub pod: &'a Value,
    pub spec: &'a Value,
    pub name: &'a str,
    pub settings: Vec<Setting>,
    /// Log lines about a current failure, most relevant first.
    pub errors: Vec<String>,
    /// The index of the finding or suspicion that describes that failure.
    pub symptom: Option<usize>,
}

impl Program<'_> {
    /// The first logged error of one of these kinds.
    pub fn first_error(&self, kinds: &[Failure]) -> Option<&String> {
        self.errors.iter().find(|line| log::classify_failure(line).is_some_and(|kind| kinds.contains(&kind)))
    }

    /// The certainty of a suspicious setting: at least `Latent` if the program is failing.
    pub(crate) fn certainty(&self, otherwise: Certainty) -> Certainty {
        if self.symptom.is_some() { otherwise.max(Certainty::Latent) } else { otherwise }
    }

    /// A field of the container's or else the pod's security context.
    pub fn security(&self, field: &str) -> &Value {
        self.spec["securityContext"].get(field).unwrap_or(&self.pod["spec"]["securityContext"][field])
    }
}

pub fn volume<'a>(pod: &'a Value, mount: &Value) -> &'a Value {
    pod.items("/spec/volumes").find(|volume| volume["name"] == mount["name"]).unwrap_or(&Value::Null)
}

/// Later variables replace earlier ones, as in the kubelet.
pub fn settings(cx: &mut Investigation<'_>, pod: &Value, spec: &Value) -> Vec<Setting> {
    let mut read = |name: &str| {
        if name.is_empty() {
            Value::Null
        } else {
            cx.get(CONFIG_MAP, pod.namespace(), name).found().unwrap_or_default()
        }
    };
    let mut all = Vec::<Setting>::new();
    let mut add = |name: String, value: &str, mut origin: String| {
        if let Some(earlier) = all.iter().position(|setting| setting.name == name) {
            let earlier = all.remove(earlier).origin;
            origin = format!(
                "{origin}, which overrides {}",
                if earlier == origin { "its first definition" } else { &earlier }
            );
        }
        if all.len() < MAX_SETTINGS {
            all.push(Setting { name, value: if value.len() > MAX_FILE_BYTES { "" } else { value }.to_owned(), origin });
        }
    };
    for source in spec.items("/envFrom") {
        let map = read(source.text("/configMapRef/name"));
        for (key, value) in map.pairs("/data") {
            let name = format!("{}{key}", source.text("/prefix"));
            add(name.clone(), value, format!("variable {name} from ConfigMap {}", map.name()));
        }
    }
    for variable in spec.items("/env") {
        let (name, from) = (variable.text("/name"), &variable["valueFrom"]);
        let (value, origin) = match (from.text("/configMapKeyRef/name"), from.text("/secretKeyRef/name")) {
            ("", "") => (variable.scalar("/value"), String::new()),
            ("", secret) => (String::new(), format!(" from Secret {secret}")),
            (map, _) => {
                (read(map)["data"][from.text("/configMapKeyRef/key")].scalar(""), format!(" from ConfigMap {map}"))
            }
        };
        add(name.to_owned(), &value, format!("variable {name}{origin}"));
    }
    let words = Vec::from_iter(spec.items("/command").chain(spec.items("/args")).map(|word| word.text("")));
    add(String::new(), &words.join(" "), "the container's command".to_owned());
    for mount in spec.items("/volumeMounts") {
        let (source, root) = (&volume(pod, mount)["configMap"], mount.text("/mountPath").trim_end_matches('/'));
        let map = read(source.text("/name"));
        for (key, value) in map.pairs("/data") {
            let renamed = source.items("/items").find(|item| item["key"] == key).map(|item| item.text("/path"));
            let Some(file) = renamed.or((!source.has("/items/0")).then_some(key)) else { continue };
            let path = match mount.text("/subPath") {
                "" => format!("{root}/{file}"),
                only if only == file => root.to_owned(),
                _ => continue,
            };
            add(path.clone(), value, format!("file {path} from ConfigMap {}", map.name()));
        }
    }
    all
}

/// The addresses in settings, each with the setting that has it.
pub fn addresses(settings: &[Setting]) -> Vec<(Address, &Setting)> {
    let mut all = Vec::new();
    for setting in settings.iter().filter(|setting| !setting.name.eq_ignore_ascii_case("no_proxy")) {
        let suffixes = ["HOST", "_HOSTNAME", "_ADDR", "_ADDRESS", "_SERVER", "_ENDPOINT", "_URL"];
        let prefix = suffixes.iter().find_map(|suffix| setting.name.strip_suffix(suffix));
        match prefix
            .zip(Address::parse(&setting.value))
            .filter(|_| !matches!(&*setting.value, "true" | "false" | "none"))
        {
            Some((prefix, address)) => {
                let is_port = |other: &&Setting| matches!(other.name.strip_prefix(prefix), Some("PORT" | "_PORT"));
                let port = address.port.or_else(|| settings.iter().find(is_port)?.value.parse().ok());
                all.push((Address { port, is_certain: true, ..address }, setting));
            }
            None => all.extend(address::find(&setting.value).into_iter().map(|address| (address, setting))),
        }
    }
    all
}

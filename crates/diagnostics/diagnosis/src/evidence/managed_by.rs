//! Finds the tool or operator that manages an object. Fixes must be made there, because it reverts or rejects
//! direct edits.

use std::fmt;

use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::cluster::source::{self, Kind};
use crate::custom_resources::links::Link;
use crate::evidence::investigation::Investigation;
use crate::evidence::related;
use crate::findings::report::Reference;
use crate::syntax::address::mentions;

/// The longest chain of owners, from a pod to its CronJob or Deployment.
const MAX_OWNERS: usize = 3;
/// Shorter values are not searched for, because they could match by coincidence.
const MIN_VALUE_BYTES: usize = 3;
const KUSTOMIZE: &str = "kustomize.toolkit.fluxcd.io";
const KINDS: [Kind<'static>; 18] = [
    source::CONFIG_MAP,
    source::CRON_JOB,
    source::DAEMON_SET,
    source::DEPLOYMENT,
    source::GATEWAY,
    source::HPA,
    source::HTTP_ROUTE,
    source::INGRESS,
    source::JOB,
    source::NETWORK_POLICY,
    source::PDB,
    source::POD,
    source::PVC,
    source::REPLICA_SET,
    source::RESOURCE_QUOTA,
    source::SECRET,
    source::SERVICE,
    source::STATEFUL_SET,
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Manager {
    Helm { name: String, namespace: String },
    Flux { kind: &'static str, name: String, namespace: String },
    ArgoCd { application: String },
    Operator(Reference),
}

impl Manager {
    /// Flux and Argo CD come before Helm, because they also install charts.
    pub fn of(object: &Value) -> Option<Self> {
        let label = |key: &str| object["metadata"]["labels"][key].as_str().map(str::to_owned);
        let annotation = |key: &str| object["metadata"]["annotations"][key].as_str().map(str::to_owned);
        let flux = |kind, group: &str| {
            let [name, namespace] = ["name", "namespace"].map(|key| label(&format!("{group}.toolkit.fluxcd.io/{key}")));
            Some(Self::Flux { kind, name: name?, namespace: namespace? })
        };
        let argo_cd = || {
            let tracked = annotation("argocd.argoproj.io/tracking-id");
            let is_applied = object.items("/metadata/managedFields").any(|it| it["manager"] == "argocd-controller");
            let application = tracked.and_then(|id| Some(id.split_once(':')?.0.to_owned()));
            let application = application.or_else(|| label("argocd.argoproj.io/instance"));
            Some(Self::ArgoCd {
                application: application.or(label("app.kubernetes.io/instance").filter(|_| is_applied))?,
            })
        };
        let helm = || {
            let [name, namespace] = ["name", "namespace"].map(|key| annotation(&format!("meta.helm.sh/release-{key}")));
            Some(Self::Helm { name: name?, namespace: namespace? })
        };
        let operator = owners(object).find(Reference::is_custom).map(Self::Operator);
        let gitops = || flux("HelmRelease", "helm").or_else(|| flux("Kustomization", "kustomize")).or_else(argo_cd);
        operator.or_else(gitops).or_else(helm)
    }

    /// Says where to change a managed object.
    pub fn where_to_edit(&self) -> &'static str {
        match self {
            Self::Helm { .. } => "in the release's values or chart, and run helm upgrade",
            Self::Flux { kind: "HelmRelease", .. } => "in the HelmRelease's values or chart, in Flux's source",
            Self::Flux { .. } => "in the Kustomization's source",
            Self::ArgoCd { .. } => "in the Application's source, and sync it",
            Self::Operator(_) => "in the spec of that resource",
        }
    }

    /// Like [`Self::where_to_edit`], for the setting that `texts` quote. A Kustomization can override its source.
    pub fn place_of(&self, cx: &mut Investigation<'_>, texts: &[&str]) -> &'static str {
        let Self::Flux { kind: "Kustomization", name, namespace } = self else { return self.where_to_edit() };
        let (group, kind) = (Some(KUSTOMIZE.to_owned()), "Kustomization".to_owned());
        let link = Link { group, kind, namespace: namespace.clone(), name: name.clone(), ..Link::default() };
        let object = related::find(cx, &link, KUSTOMIZE).unwrap_or_default();
        let is_quoted = |value: &str| value.len() >= MIN_VALUE_BYTES && texts.iter().any(|text| mentions(text, value));
        let sets_image = |image: &Value| {
            let name = image["newName"].as_str().unwrap_or(image.text("/name"));
            is_quoted(&image["newTag"].as_str().map_or(name.to_owned(), |tag| format!("{name}:{tag}")))
        };
        let sets_text =
            |patch: &Value| texts.iter().any(|it| it.len() >= MIN_VALUE_BYTES && mentions(patch.text("/patch"), it));
        if object.items("/spec/images").any(sets_image) {
            "in spec.images of the Kustomization, which overrides its source"
        } else if object.items("/spec/patches").any(sets_text) {
            "in spec.patches of the Kustomization, which overrides its source"
        } else if object.pairs("/spec/postBuild/substitute").iter().any(|(_, value)| is_quoted(value)) {
            "in spec.postBuild.substitute of the Kustomization, or in its source"
        } else {
            self.where_to_edit()
        }
    }

    /// Says how to restore an object that was edited or deleted directly.
    pub fn restore_advice(&self) -> &'static str {
        match self {
            Self::Helm { .. } => "run helm upgrade with the same chart and values (in Helm 4, with --force-conflicts)",
            Self::Flux { kind: "HelmRelease", .. } => "run flux reconcile helmrelease --force",
            Self::Flux { .. } => "run flux reconcile kustomization",
            Self::ArgoCd { .. } => "sync the Application",
            Self::Operator(_) => "check that its operator is running",
        }
    }
}

impl fmt::Display for Manager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Helm { name, .. } => write!(f, "Helm release {name}"),
            Self::Flux { kind, name, namespace } => write!(f, "Flux {kind} {namespace}/{name}"),
            Self::ArgoCd { application } => write!(f, "Argo CD Application {application}"),
            Self::Operator(resource) => write!(f, "{resource}"),
        }
    }
}

fn owners(object: &Value) -> impl Iterator<Item = Reference> {
    object.items("/metadata/ownerReferences").map(|owner| {
        let [api_version, kind, name] = ["/apiVersion", "/kind", "/name"].map(|at| owner.scalar(at));
        Reference { api_version, kind, namespace: object.namespace().to_owned(), name }
    })
}

/// Reads an object of a common built-in kind as optional evidence.
pub fn read(cx: &mut Investigation<'_>, object: &Reference) -> Option<Value> {
    let kind = KINDS.into_iter().find(|kind| kind.kind == object.kind && !object.is_custom())?;
    cx.read_optional(|cx| cx.get(kind, &object.namespace, &object.name).found())
}

/// The manager of an object or of the workload that it comes from, and the object that it manages.
pub fn find(cx: &mut Investigation<'_>, object: &Reference) -> Option<(Reference, Manager)> {
    let mut object = read(cx, object)?;
    for _ in 0..MAX_OWNERS {
        let Some(owner) = owners(&object).next().and_then(|owner| read(cx, &owner)) else { break };
        object = owner;
    }
    Some((Reference::to(&object), Manager::of(&object)?))
}

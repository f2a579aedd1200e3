//! The optional Traefik add-on, which serves Ingress and Gateway API. kubeadm and local clusters share this module.

mod crds;
mod image;

use std::net::IpAddr;
use std::path::Path;

use serde_json::{Value, json};

pub use self::image::{DEFAULT_IMAGE, IMAGE, parse_image};
use crate::rest::{Api, Refused, each, path_of};
use crate::yaml::documents;

const MANIFEST: &str = include_str!("../../../../deploy/addons/traefik.yaml");
const NAME: &str = "coxswain-traefik";
const DAEMON_SET: &str = "/apis/apps/v1/namespaces/kube-system/daemonsets/coxswain-traefik";
const PART_OF: &str = "app.kubernetes.io/part-of";
const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";

/// Traefik's placement, address and image.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Traefik can read all Secrets, so its token should not be on workers.
    pub control_plane_only: bool,
    /// The address for the status of Ingresses and Gateways, instead of the Service's.
    pub address: Option<IpAddr>,
    /// The image to run. Without one, an image that the administrator has set on the DaemonSet is kept.
    pub image: Option<String>,
    /// Whether a running Traefik stays at the image of an earlier release.
    pub keeps_image: bool,
}

/// Installs or updates Traefik on ports 80 and 443, without waiting for its pods. Returns warnings for the user.
///
/// Missing Gateway API CRDs are read from `$COXSWAIN_GATEWAY_API_DIR` if that is set, or else downloaded into `crd_dir`
/// once. If they are unavailable, only Ingress is served.
pub fn apply(api: &Api, crd_dir: &Path, settings: &Settings) -> anyhow::Result<Vec<String>> {
    let live = api.find(DAEMON_SET)?;
    let classes = api.list("/apis/networking.k8s.io/v1/ingressclasses")?;
    // A class that was added later is not served, and must not keep the cluster from starting.
    if live.is_none() {
        let gateway_classes = api.find("/apis/gateway.networking.k8s.io/v1/gatewayclasses")?.unwrap_or_default();
        classes.iter().chain(each(&gateway_classes["items"])).try_for_each(check_class)?;
    }
    let warning = match crds::load(&crds::missing_crds(api)?, crd_dir) {
        Ok(missing) => crds::create(api, &missing).map(|()| None)?,
        Err(error) => Some(format!("Gateway API is not enabled, only Ingress: {error:#}")),
    };
    let has_default = classes.iter().any(|class| class["metadata"]["annotations"][IS_DEFAULT] == "true");
    let choice = image::choose(settings.image.as_deref(), live.as_ref(), settings.keeps_image);
    Refused::try_all(objects(settings, warning.is_none()).into_iter().map(|mut object| {
        if object["kind"] == "IngressClass" && !has_default {
            object["metadata"]["annotations"][IS_DEFAULT] = "true".into();
        }
        if object["kind"] == "DaemonSet" {
            object["metadata"]["annotations"][image::APPLIED_IMAGE_ANNOTATION] = choice.applied.as_str().into();
            object["spec"]["template"]["spec"]["containers"][0]["image"] = choice.image.as_str().into();
        }
        if object["metadata"]["name"] == NAME || api.find(&path_of(&object))?.is_none() {
            api.apply(&object)?;
        }
        Ok(())
    }))?;
    Ok(warning.into_iter().chain(crds::version_problem(api)?).chain(choice.warning).collect())
}

/// Returns why an installed Traefik cannot serve the Gateway API, if the cause is a CRD's version.
pub fn gateway_problem(api: &Api) -> anyhow::Result<Option<String>> {
    if api.find(DAEMON_SET)?.is_some() { crds::version_problem(api) } else { Ok(None) }
}

/// Whether [`apply`] would replace the image of a running Traefik with the pinned one.
pub fn moves_to_pinned_image(api: &Api) -> anyhow::Result<bool> {
    let moves = |live: Value| {
        image::current_image(&live) != Some(IMAGE) && image::choose(None, Some(&live), false).image == IMAGE
    };
    Ok(api.find(DAEMON_SET)?.is_some_and(moves))
}

/// Refuses the class of another Traefik. All Traefiks have the same controller names, so they serve each other's routes.
fn check_class(class: &Value) -> anyhow::Result<()> {
    let (metadata, spec) = (&class["metadata"], &class["spec"]);
    let kind = match spec["controller"].as_str().or(spec["controllerName"].as_str()) {
        Some("traefik.io/ingress-controller") => "IngressClass",
        Some("traefik.io/gateway-controller") => "GatewayClass",
        _ => return Ok(()),
    };
    anyhow::ensure!(
        metadata["labels"][PART_OF] == NAME,
        "{kind} {} belongs to another Traefik: set ingress to false, or uninstall that Traefik first",
        metadata["name"]
    );
    Ok(())
}

/// Removes Traefik if [`apply`] installed it. The CRDs and all Gateway API objects stay, because they hold user data.
pub fn remove(api: &Api) -> anyhow::Result<()> {
    for path in objects(&Settings::default(), false).iter().rev().map(path_of) {
        if api.find(&path)?.is_some_and(|live| live["metadata"]["labels"][PART_OF] == NAME) {
            api.delete(&path)?;
        }
    }
    Ok(())
}

/// The objects of the add-on, without the image.
fn objects(settings: &Settings, has_gateway_api: bool) -> Vec<Value> {
    let mut all: Vec<Value> =
        documents(MANIFEST).iter().map(|one| daemon::config::yaml(one).expect("our own YAML")).collect();
    all.retain(|object| has_gateway_api || object["apiVersion"] != "gateway.networking.k8s.io/v1");
    for object in &mut all {
        object["metadata"]["labels"][PART_OF] = NAME.into();
        let Some(pod) = object.pointer_mut("/spec/template/spec") else { continue };
        if settings.control_plane_only {
            pod["nodeSelector"] = json!({"node-role.kubernetes.io/control-plane": ""});
        }
        let args = pod["containers"][0]["args"].as_array_mut().expect("the manifest has arguments");
        args.extend(provider_args(settings.address, has_gateway_api).into_iter().map(Value::from));
    }
    all
}

/// Returns Traefik's provider flags. Passing any flag of a provider also enables that provider.
fn provider_args(address: Option<IpAddr>, has_gateway_api: bool) -> Vec<String> {
    const INGRESS: &str = "--providers.kubernetesingress.ingressendpoint";
    const GATEWAY: &str = "--providers.kubernetesgateway.statusaddress";
    let mut args = match address {
        Some(ip) => vec![format!("{INGRESS}.ip={ip}"), format!("{GATEWAY}.ip={ip}")],
        None => vec![
            format!("{INGRESS}.publishedservice=kube-system/{NAME}"),
            format!("{GATEWAY}.service.namespace=kube-system"),
            format!("{GATEWAY}.service.name={NAME}"),
        ],
    };
    args.retain(|arg| has_gateway_api || !arg.starts_with(GATEWAY));
    // Without these filters, Traefik serves every class that names its controller.
    args.push("--providers.kubernetesingress.ingressclass=traefik".to_owned());
    args.extend(has_gateway_api.then(|| format!("--providers.kubernetesgateway.labelselector={PART_OF}={NAME}")));
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_classes_of_another_traefik_are_refused() {
        for mut object in objects(&Settings::default(), true) {
            check_class(&object).expect("our own");
            object["metadata"]["labels"] = Value::Null;
            let is_class = object["kind"] == "IngressClass" || object["kind"] == "GatewayClass";
            assert_eq!(check_class(&object).is_err(), is_class);
        }
        check_class(&json!({"spec": {"controller": "k8s.io/ingress-nginx"}})).expect("not Traefik");
    }

    #[test]
    fn nothing_depends_on_crds_that_are_missing() {
        for has_gateway_api in [true, false] {
            let all = objects(&Settings::default(), has_gateway_api);
            assert_eq!(all.iter().any(|object| object["kind"] == "Gateway"), has_gateway_api);
            assert_eq!(json!(all).to_string().contains("kubernetesgateway"), has_gateway_api);
        }
    }
}

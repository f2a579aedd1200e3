//! An aggregated API server that serves one group version, as its APIService describes it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use apiserver_model::catalog::documents::Document;
use apiserver_model::webhook::{self, ServiceAddress};
use apiserver_rest::proxy::{Destination, Security};
use arc_swap::ArcSwap;
use daemon::tls::{self, ReloadingCert};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::{APIService, APIServiceSpec};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use schema::openapi::AggregatedSpec;
use serde_json::Value;

use super::availability::Reference;

pub struct RemoteServer {
    /// The name of the APIService.
    pub name: String,
    pub group: String,
    pub version: String,
    pub service: Reference,
    uid_and_spec: (Option<String>, APIServiceSpec),
    /// The TLS configuration and the expected server name, or why the APIService does not yield them.
    trust: Result<(Arc<ClientConfig>, ServerName<'static>), String>,
    state: ArcSwap<RemoteState>,
    /// Whether the last attempt to read its resources succeeded. That does not depend on the availability check.
    is_current: AtomicBool,
}

/// The last known state of an aggregated API server.
#[derive(Clone, Debug, Default)]
pub struct RemoteState {
    pub available: bool,
    /// Its resources, in the form of aggregated discovery. They are kept while it is unreachable.
    pub resources: Option<Vec<Value>>,
    /// The URL of its OpenAPI v3 document.
    pub openapi: Option<String>,
    /// Its part of the merged OpenAPI v2 document.
    pub openapi_v2: Option<Arc<AggregatedSpec>>,
    /// `openapi_v2` converted to v3, if the server has no v3 document.
    pub converted: Option<Document>,
}

impl RemoteServer {
    /// Returns `None` for a local APIService.
    pub fn new(object: &APIService, available: bool, identity: Option<Arc<ReloadingCert>>) -> Option<Self> {
        let spec = object.spec.clone()?;
        let service = spec.service.as_ref()?;
        let service = Reference {
            namespace: service.namespace.clone().unwrap_or_default(),
            name: service.name.clone().unwrap_or_default(),
            port: service.port.and_then(|port| u16::try_from(port).ok()).unwrap_or(443),
        };
        Some(Self {
            name: object.metadata.name.clone().unwrap_or_default(),
            group: spec.group.clone().unwrap_or_default(),
            version: spec.version.clone().unwrap_or_default(),
            trust: tls_config(&spec, &service, identity),
            service,
            uid_and_spec: (object.metadata.uid.clone(), spec),
            state: ArcSwap::from_pointee(RemoteState { available, ..RemoteState::default() }),
            is_current: AtomicBool::new(false),
        })
    }

    /// Returns whether the APIService has the same UID and spec as when this was created.
    pub(crate) fn matches_api_service(&self, object: &APIService) -> bool {
        self.uid_and_spec.0 == object.metadata.uid && Some(&self.uid_and_spec.1) == object.spec.as_ref()
    }

    pub fn state(&self) -> Arc<RemoteState> {
        self.state.load_full()
    }

    pub(crate) fn set_state(&self, state: RemoteState) {
        self.set_discovery_state(state.available && state.resources.is_some(), state);
    }

    /// Like [`Self::set_state`], for resources that may be current although the server is not available.
    pub(super) fn set_discovery_state(&self, is_current: bool, state: RemoteState) {
        // Set this flag first, because a change of `state` causes the cached discovery documents to be rebuilt.
        self.is_current.store(is_current, Ordering::SeqCst);
        self.state.store(Arc::new(state));
    }

    pub(super) fn has_current_discovery(&self) -> bool {
        self.is_current.load(Ordering::SeqCst)
    }

    pub(crate) fn destination(&self, (host, port): ServiceAddress) -> Result<Destination, String> {
        let (tls, name) = self.trust.clone()?;
        let port = u16::try_from(port).map_err(|e| e.to_string())?;
        Ok(Destination { host, port, security: Security::Verified(tls, name) })
    }
}

fn tls_config(
    spec: &APIServiceSpec,
    service: &Reference,
    identity: Option<Arc<ReloadingCert>>,
) -> Result<(Arc<ClientConfig>, ServerName<'static>), String> {
    let name =
        ServerName::try_from(format!("{}.{}.svc", service.name, service.namespace)).map_err(|e| e.to_string())?;
    let builder = ClientConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()
        .map_err(|e| e.to_string())?;
    let builder = if spec.insecure_skip_tls_verify == Some(true) {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(daemon::skip_verify::SkipVerify))
    } else {
        let bundle = spec.ca_bundle.as_ref().map(|bundle| bundle.0.as_slice()).unwrap_or_default();
        builder.dangerous().with_custom_certificate_verifier(webhook::verifier(bundle)?)
    };
    let config = match identity {
        Some(identity) => builder.with_client_cert_resolver(identity),
        None => builder.with_no_client_auth(),
    };
    Ok((Arc::new(config), name))
}

//! Implements `--validate-only`: loads the files that the flags name, without serving or using the store.

use std::sync::Arc;

use anyhow::Context as _;
use apiserver_admission::dynamic::Manifests;
use apiserver_auth::authn::service_account::Tokens;
use apiserver_auth::authz::Authorizer;
use apiserver_model::catalog::Catalog;
use apiserver_model::egress::{Dialer, Network};
use apiserver_storage::cache::Caches;
use apiserver_storage::store::Store;
use daemon::metrics::Metrics;
use daemon::tls::trust::ClientTrust;

use crate::config::Config;
use crate::etcd_overrides::SeparateStores;

/// Loads the client CA, the ServiceAccount keys, the admission manifests, and the egress, encryption, authentication,
/// authorization and audit configuration. Serving certificates are left out, because loading can generate them.
///
/// # Errors
/// Returns the error with which the server would fail to start.
pub async fn load_files(mut config: Config) -> anyhow::Result<()> {
    apiserver_auth::authn::jwt_provider::install();
    let (catalog, metrics) = (Catalog::for_features(config.features), Metrics::default());
    ClientTrust::load(&config.flags.client_ca_file).context("failed to load --client-ca-file")?;
    Manifests::load(&config.flags.admission, &catalog).await?;
    let egress = config.egress(&metrics)?;
    let dialer = egress.dialer(Network::ControlPlane);
    // The client connects at its first request, and nothing here makes one.
    let store = Store::connect(&config.store, &catalog, &metrics, Dialer::default()).await;
    let store = store.context("failed to set up etcd storage")?;
    SeparateStores::connect(&config.etcd_overrides, &config.store, &store, egress.dialer(Network::Etcd)).await?;
    let (caches, _revisions) = Caches::new(catalog.stored_kinds().collect(), store, None, None);
    let tokens = Box::pin(Tokens::connect(&mut config.flags.accounts, caches.clone(), &metrics)).await;
    let tokens = Arc::new(tokens.context("failed to load the ServiceAccount keys")?);
    config.flags.authentication.build(tokens, &caches, &metrics, egress).context("failed to set up authentication")?;
    config.flags.audit.validate(&dialer).context("failed to set up audit logging")?;
    Authorizer::new(&caches, &config.flags.authorization, &metrics, dialer)
        .context("failed to set up authorization")?;
    Ok(())
}

//! The store keys through which API servers find each other for the mixed-version proxy, in upstream's format.
//!
//! The keys are not API objects, so no client can redirect proxied requests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use api::ApiError;
use apiserver_model::catalog::Kind;
use apiserver_model::identity;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::write::WriteContext;

/// How often a server must call [`announce`].
pub const INTERVAL: Duration = Duration::from_secs(5);
const TTL: Duration = Duration::from_secs(15);

fn prefix(api: &dyn WriteContext) -> String {
    format!("{}/peerserverleases/", api.store().prefix())
}

/// Publishes or renews this server's address. `started` gives the key a new revision after each restart.
pub async fn announce(api: &dyn WriteContext, address: SocketAddr, started: Timestamp) -> Result<(), ApiError> {
    let id = identity::own_name();
    let value = json!({
        "kind": "Endpoints", "apiVersion": "v1",
        "metadata": {"labels": {"apiserverIdentity": id}, "creationTimestamp": api::meta::format_time(started)},
        "subsets": [{"addresses": [{"ip": address.ip()}], "ports": [{"port": address.port(), "protocol": "TCP"}]}],
    });
    // The key includes the address, because servers on one host have the same identity.
    Ok(api.store().put_with_ttl(&format!("{}{id}-{address}", prefix(api)), &value.to_string(), TTL).await?)
}

/// Returns the address of each running server, with the revision of its key.
pub async fn list(api: &dyn WriteContext) -> Result<BTreeMap<SocketAddr, u64>, ApiError> {
    let (kind, mut all) = (api.kind("", "v1", "endpoints"), BTreeMap::new());
    api.store().scan(&prefix(api), |key| all.extend(address(kind, &key.value).zip(Some(key.revision)))).await?;
    Ok(all)
}

fn address(kind: &Kind, stored: &[u8]) -> Option<SocketAddr> {
    let endpoints: Value = match protobuf::envelope(stored) {
        Ok(envelope) => protobuf::decode(envelope.raw, kind.message.as_ref()?).ok()?.into(),
        Err(_) => serde_json::from_slice(stored).ok()?,
    };
    let subset = &endpoints["subsets"][0];
    let port = subset["ports"][0]["port"].as_u64()?.try_into().ok()?;
    Some(SocketAddr::new(subset["addresses"][0]["ip"].as_str()?.parse().ok()?, port))
}

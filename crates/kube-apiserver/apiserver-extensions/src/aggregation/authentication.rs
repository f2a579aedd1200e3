//! Maintains the `extension-apiserver-authentication` ConfigMap, by which aggregated API servers authenticate requests.
//! It has the client and front proxy CAs and the header names. Each API server merges its own into it.

use std::path::Path;
use std::time::Duration;

use api::ApiError;
use apiserver_auth::authn::request_header::Rules;
use apiserver_rest::write::{WriteContext, loopback};
use daemon::CancellationToken;
use daemon::watch_file::Watch;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::{Map, Value, json};

const NAMESPACE: &str = "kube-system";
const NAME: &str = "extension-apiserver-authentication";
const RETRY: Duration = Duration::from_secs(1);

/// Reconciles the ConfigMap when the CAs change or it is deleted.
pub async fn run(api: &dyn WriteContext, client_ca: &Path, rules: Option<&Rules>, stop: CancellationToken) {
    let (maps, key) = (api.cached("configmaps"), format!("{NAMESPACE}/{NAME}"));
    let files = [Some(client_ca), rules.map(|rules| rules.ca.as_path())];
    let mut files = Watch::new(files.into_iter().flatten())
        .inspect_err(|error| tracing::warn!(%error, "failed to watch the client CA files for changes"))
        .ok();
    loop {
        let existing = maps.get(&key);
        let published = update_config_map(api, client_ca, rules, existing.as_ref().map(|entry| entry.value())).await;
        if let Err(error) = &published {
            tracing::warn!(%error, "failed to update ConfigMap kube-system/extension-apiserver-authentication");
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = maps.until_changed(&key, existing.map(|entry| entry.revision)) => {}
            () = wait_for_change(&mut files) => {}
            () = tokio::time::sleep(RETRY), if published.is_err() => {}
        }
    }
}

async fn wait_for_change(files: &mut Option<Watch>) {
    let seen = match files {
        Some(watch) => watch.changed().await.is_ok(),
        None => false,
    };
    if !seen {
        std::future::pending::<()>().await;
    }
}

async fn update_config_map(
    api: &dyn WriteContext,
    client_ca: &Path,
    rules: Option<&Rules>,
    existing: Option<Value>,
) -> Result<(), ApiError> {
    let ours = own_config_values(client_ca, rules).map_err(ApiError::internal)?;
    if existing.is_some_and(|existing| merged(&existing["data"], &ours) == existing["data"]) {
        return Ok(());
    }
    let wanted = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": NAMESPACE, "name": NAME},
        "data": merged(&Value::Null, &ours)});
    loopback::ensure(api, api.kind("", "v1", "configmaps"), wanted, &|old, _| {
        let mut new = old.clone();
        new["data"] = merged(&old["data"], &ours);
        new
    })
    .await
}

/// The values of the ConfigMap by key. Each is a list of PEM certificates or of strings.
type ConfigMapValues = Vec<(&'static str, Vec<String>)>;

fn own_config_values(clients: &Path, rules: Option<&Rules>) -> std::io::Result<ConfigMapValues> {
    let mut lists = vec![("client-ca-file", pem_certificates(&std::fs::read_to_string(clients)?))];
    if let Some(rules) = rules {
        lists.extend([
            ("requestheader-client-ca-file", pem_certificates(&std::fs::read_to_string(&rules.ca)?)),
            ("requestheader-allowed-names", rules.allowed.clone()),
            ("requestheader-username-headers", rules.user.clone()),
            ("requestheader-group-headers", rules.groups.clone()),
            ("requestheader-extra-headers-prefix", rules.extra.clone()),
        ]);
        // Omit an empty list of UID headers, because upstream API servers in the cluster would remove it again.
        lists.extend((!rules.uid.is_empty()).then(|| ("requestheader-uid-headers", rules.uid.clone())));
    }
    Ok(lists)
}

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// Returns the certificates of a PEM bundle, without any key in it. Each ends with a newline, so that they can be
/// joined and split again.
fn pem_certificates(bundle: &str) -> Vec<String> {
    let insides = bundle.split(BEGIN).skip(1).filter_map(|block| Some(block.split_once(END)?.0));
    insides.map(|inside| format!("{BEGIN}{}{END}\n", inside.replace('\r', ""))).collect()
}

/// Merges this server's values into the existing data. Expired CAs are removed.
fn merged(existing: &Value, ours: &ConfigMapValues) -> Value {
    let mut data: Map<String, Value> = existing.as_object().cloned().unwrap_or_default();
    for (key, own) in ours {
        let said = existing[*key].as_str().unwrap_or_default();
        let certificates = key.ends_with("-ca-file");
        let mut list = match certificates {
            true => pem_certificates(said).into_iter().filter(|block| is_valid(block)).collect(),
            false => serde_json::from_str::<Vec<String>>(said).unwrap_or_default(),
        };
        let missing: Vec<String> = own.iter().filter(|item| !list.contains(item)).cloned().collect();
        list.extend(missing);
        let text = if certificates { list.concat() } else { json!(list).to_string() };
        data.insert((*key).to_owned(), text.into());
    }
    data.into()
}

fn is_valid(block: &str) -> bool {
    let parsed = CertificateDer::from_pem_slice(block.as_bytes());
    parsed.is_ok_and(|der| x509_parser::parse_x509_certificate(&der).is_ok_and(|(_, c)| c.validity().is_valid()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_server_merges_its_own_values() {
        let now = jiff::Timestamp::now();
        let authority = |then| pki::Authority::create("a", then).expect("an authority").cert_pem;
        let [one, other] = [authority(now), authority(now)];
        let old = authority("1990-01-01T00:00:00Z".parse().expect("a time"));
        let of = |bundle: &str, name: &str| -> ConfigMapValues {
            vec![("client-ca-file", pem_certificates(bundle)), ("requestheader-allowed-names", vec![name.to_owned()])]
        };
        let first = merged(&json!({"client-ca-file": old, "x": "y"}), &of(&one, "a"));
        assert_eq!(first, json!({"client-ca-file": one, "requestheader-allowed-names": r#"["a"]"#, "x": "y"}));
        let both = merged(&first, &of(&other, "b"));
        assert_eq!(both["client-ca-file"], format!("{one}{other}"));
        assert_eq!(both["requestheader-allowed-names"], r#"["a","b"]"#);
        assert_eq!(merged(&both, &of(&one, "a")), both);
    }

    #[test]
    fn only_certificates_are_published() {
        let pki::CertAndKey { cert_pem, key_pem } =
            &pki::Authority::create("a", jiff::Timestamp::now()).expect("an authority");
        for bundle in
            [format!("{key_pem}{cert_pem}{key_pem}"), cert_pem.trim_end().to_owned(), cert_pem.replace('\n', "\r\n")]
        {
            assert_eq!(pem_certificates(&bundle), [cert_pem.as_str()]);
        }
    }
}

//! The Gateway API CRDs of the standard channel, pinned by version and checksum.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use ureq::tls::{RootCerts, TlsConfig};

use crate::rest::{Api, each, has_condition};
use crate::{files, system};

const SOURCE: &str = "https://raw.githubusercontent.com/kubernetes-sigs/gateway-api/v1.5.1/config/crd/standard";
const GROUP: &str = "gateway.networking.k8s.io";
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(60);

/// The plural name of a CRD, and the SHA-256 of its file.
type PinnedCrd = (&'static str, &'static str);

const PINNED_CRDS: [PinnedCrd; 8] = [
    ("backendtlspolicies", "9b8818172153d72f9c84032db0be0a4a657277d13f5bbc22226ad9481ff57971"),
    ("gatewayclasses", "234ad4b2757ee1b3596a4187bb98df071c5bbdd9e1806f692f2dbf8387e6bef4"),
    ("gateways", "7416e8300eb4d8c0a71a23445609075bbacbe8bc80104584b019cfe1ebe77c31"),
    ("grpcroutes", "979f4125d44d3df24659ba00d1d04ff8e76c45423193e8aae82dd5810d7827df"),
    ("httproutes", "682203b109baecb18d38073a578f7bc2c17d22fe9b0c27bf030850abe014c370"),
    ("listenersets", "9221468d19fdfbb0026113b1ef64abac64f27607975aff2410361b8b38f0e0bb"),
    ("referencegrants", "a8902c486eed0b7339f5bb8a476ccaba0918eb038048402bdc01cbb69b0fbb51"),
    ("tlsroutes", "818e4827c469a40e2527a2851591e656782c50fea8dd44812c900d219da09345"),
];

/// Lists the CRDs that the cluster lacks. Existing ones are never changed: other controllers may need their version.
pub fn missing_crds(api: &Api) -> anyhow::Result<Vec<PinnedCrd>> {
    let if_missing =
        |pin: PinnedCrd| api.find(&format!("{CRDS}/{}.{GROUP}", pin.0)).map(|live| live.is_none().then_some(pin));
    PINNED_CRDS.into_iter().map(if_missing).filter_map(Result::transpose).collect()
}

/// Describes the CRDs that are too old. Traefik serves no Gateway while one kind that it watches lacks `v1`.
pub fn version_problem(api: &Api) -> anyhow::Result<Option<String>> {
    let mut old = Vec::new();
    for (plural, _) in PINNED_CRDS {
        let serves_v1 =
            |crd: &Value| each(&crd["spec"]["versions"]).any(|it| it["name"] == "v1" && it["served"] == true);
        old.extend(api.find(&format!("{CRDS}/{plural}.{GROUP}"))?.filter(|crd| !serves_v1(crd)).map(|_| plural));
    }
    Ok((!old.is_empty()).then(|| {
        format!(
            "Traefik serves no Gateway, because these CRDs of {GROUP} do not serve v1: {}. Upgrade them to Gateway API \
             v1.5.1 or later",
            old.join(", ")
        )
    }))
}

/// Reads the CRDs from `$COXSWAIN_GATEWAY_API_DIR`, or else from `cache`, into which missing files are downloaded.
pub fn load(pins: &[PinnedCrd], cache: &Path) -> anyhow::Result<Vec<Value>> {
    let offline = std::env::var_os("COXSWAIN_GATEWAY_API_DIR").filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let (dir, source) = (offline.as_deref().unwrap_or(cache), offline.is_none().then_some(SOURCE));
    pins.iter().map(|pin| load_one(*pin, dir, source)).collect::<anyhow::Result<_>>().with_context(|| {
        format!("copy config/crd/standard/* of Gateway API v1.5.1 into {}, and run the command again", dir.display())
    })
}

fn load_one((plural, checksum): PinnedCrd, dir: &Path, source: Option<&str>) -> anyhow::Result<Value> {
    let name = format!("{GROUP}_{plural}.yaml");
    let path = dir.join(&name);
    if let Some(url) = source.filter(|_| !path.exists()).map(|source| format!("{source}/{name}")) {
        let text = download(&url).and_then(|text| verify_checksum(&text, checksum));
        files::write(&path, &text.with_context(|| format!("failed to download {url}"))?, files::PUBLIC_MODE)?;
    }
    let text = verify_checksum(&files::text(&path)?, checksum).with_context(|| path.display().to_string())?;
    Ok(daemon::config::yaml(&text)?)
}

/// Returns the text with LF line endings, if it then has the checksum.
fn verify_checksum(text: &str, checksum: &str) -> anyhow::Result<String> {
    let text = text.replace("\r\n", "\n");
    let found = hex::encode(ring::digest::digest(&ring::digest::SHA256, text.as_bytes()));
    ensure!(found == checksum, "the file does not match its pinned checksum");
    Ok(text)
}

fn download(url: &str) -> anyhow::Result<String> {
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(daemon::tls::provider())
        .root_certs(RootCerts::PlatformVerifier);
    let config = ureq::Agent::config_builder()
        .tls_config(tls.build())
        .timeout_resolve(Some(CONNECT_TIMEOUT))
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_global(Some(TIMEOUT));
    Ok(daemon::text::decode(&config.build().new_agent().get(url).call()?.body_mut().read_to_vec()?)?)
}

/// Creates the CRDs, and waits until they are served.
pub fn create(api: &Api, crds: &[Value]) -> anyhow::Result<()> {
    crds.iter().try_for_each(|crd| api.post(CRDS, crd).map(drop))?;
    crds.iter().filter_map(|crd| crd["metadata"]["name"].as_str()).try_for_each(|name| {
        system::retry(TIMEOUT, || {
            ensure!(
                has_condition(&api.get(&format!("{CRDS}/{name}"))?, "Established"),
                "CRD {name} is not established"
            );
            Ok(())
        })
    })
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};

    use super::*;

    const PIN: PinnedCrd = ("tests", "37b128c59f1f5097f73f82691cb519f1f568667faab5ced1b4ab979d36837eae");

    #[test]
    fn only_a_download_with_the_pinned_checksum_is_cached() -> anyhow::Result<()> {
        let (dir, listener) = (tempfile::tempdir()?, std::net::TcpListener::bind("127.0.0.1:0")?);
        let source = format!("http://{}", listener.local_addr()?);
        std::thread::spawn(move || {
            for (body, mut stream) in ["a: 2\n", "\u{feff}a: 1\r\n"].into_iter().zip(listener.incoming().flatten()) {
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()).expect("sent");
            }
        });
        let error = load_one(PIN, dir.path(), Some(&source)).expect_err("other contents");
        assert!(format!("{error:#}").contains("pinned checksum") && files::is_empty(dir.path()), "{error:#}");
        for source in [Some(source.as_str()), Some(source.as_str()), None] {
            assert_eq!(load_one(PIN, dir.path(), source)?["a"], 1);
        }
        std::fs::write(dir.path().join(format!("{GROUP}_tests.yaml")), "a: 2\n")?;
        assert!(load_one(PIN, dir.path(), None).is_err());
        Ok(())
    }
}

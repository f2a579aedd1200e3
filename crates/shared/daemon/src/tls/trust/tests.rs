use std::fs;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
    date_time_ymd,
};
use rustls::HandshakeKind;
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::tls::crl::Revoked;
use crate::tls::{ClientAuth, ReloadingCert, certificates, client_config, client_config_with_policy, server_config};
use crate::tls_policy::Policy;

const DEADLINE: Duration = Duration::from_secs(20);

fn authority(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
        .expect("a certificate")
}

/// Writes a certificate for both client and server use, and the trusted CAs, to a directory.
fn peer(dir: &Path, issuer: &CertifiedIssuer<'static, KeyPair>, trusted: &str) -> Arc<ReloadingCert> {
    let mut params = CertificateParams::new(["localhost".to_owned()]).expect("a name");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let cert = params.signed_by(&key, issuer).expect("a certificate");
    fs::create_dir_all(dir).expect("writable");
    fs::write(dir.join("tls.crt"), cert.pem()).expect("writable");
    fs::write(dir.join("tls.key"), key.serialize_pem()).expect("writable");
    fs::write(dir.join("ca.crt"), trusted).expect("writable");
    ReloadingCert::load(&dir.join("tls.crt"), &dir.join("tls.key")).expect("a pair")
}

/// Runs one handshake over a pipe, and returns whether both sides accepted it.
async fn handshake(acceptor: &TlsAcceptor, connector: &TlsConnector) -> bool {
    let (a, b) = tokio::io::duplex(64 << 10);
    let name = ServerName::try_from("localhost").expect("a name");
    let (served, connected) = tokio::join!(acceptor.accept(a), connector.connect(name, b));
    served.is_ok() && connected.is_ok()
}

/// Waits for the expected result, because files are reloaded asynchronously.
async fn until(acceptor: &TlsAcceptor, connector: &TlsConnector, expected: bool) {
    let seen = async {
        while handshake(acceptor, connector).await != expected {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, seen).await.unwrap_or_else(|_| panic!("handshakes never became {expected}"));
}

#[tokio::test]
async fn a_new_authority_counts_from_the_next_handshake_on() {
    let dir = std::env::temp_dir().join(format!("trust-{}", std::process::id()));
    let (old, new) = (authority("old"), authority("new"));
    let server = peer(&dir.join("server"), &old, &old.pem());
    let client = peer(&dir.join("client"), &new, &old.pem());
    let (servers_ca, clients_ca) = (dir.join("server/ca.crt"), dir.join("client/ca.crt"));
    let served = server_config(server, ClientAuth::Required(&servers_ca), &[]).expect("TLS");
    let connected = client_config(&clients_ca, Some(client)).expect("TLS");
    let (acceptor, connector) = (TlsAcceptor::from(Arc::new(served)), TlsConnector::from(Arc::new(connected)));

    assert!(!handshake(&acceptor, &connector).await, "the server does not know the client's authority");
    fs::write(&servers_ca, old.pem() + &new.pem()).expect("writable");
    until(&acceptor, &connector, true).await;
    fs::write(&clients_ca, new.pem()).expect("writable");
    until(&acceptor, &connector, false).await;
    fs::write(&clients_ca, old.pem()).expect("writable");
    until(&acceptor, &connector, true).await;
    // An invalid file is rejected, and the previous CAs stay trusted.
    let count = |files: &CaAndCrlPaths| Ok(certificates(&files.ca)?.len());
    let trust = Reloading::load(&servers_ca, None, count).expect("authorities");
    fs::write(&servers_ca, "nonsense").expect("writable");
    trust.reload();
    assert_eq!(**trust.current.load(), 2);
    fs::remove_dir_all(&dir).expect("there");
}

/// Returns a CRL with at most one certificate.
fn crl(issuer: &CertifiedIssuer<'static, KeyPair>, revoked: Option<&[u8]>) -> String {
    let revoked = revoked.map(|serial| RevokedCertParams {
        serial_number: SerialNumber::from_slice(serial),
        revocation_time: date_time_ymd(2026, 1, 1),
        reason_code: None,
        invalidity_date: None,
    });
    let params = CertificateRevocationListParams {
        this_update: date_time_ymd(2026, 1, 1),
        next_update: date_time_ymd(2026, 2, 1),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: revoked.into_iter().collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    params.signed_by(issuer).expect("an authority that may").pem().expect("encodable")
}

fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let len = u16::try_from(content.len()).expect("short").to_be_bytes();
    [&[tag, 0x82][..], &len, &content].concat()
}

/// As `openssl ca -gencrl` writes it without a `crlnumber`.
fn crl_of_version_1(issuer: &[u8], serial: &[u8]) -> Vec<u8> {
    let time = der(0x17, &[b"260101000000Z"]);
    // ecdsa-with-SHA256
    let algorithm = der(0x30, &[&[6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2]]);
    let revoked = der(0x30, &[&der(0x30, &[&der(2, &[serial]), &time])]);
    let list = der(0x30, &[&algorithm, issuer, &time, &revoked]);
    der(0x30, &[&list, &algorithm, &der(3, &[&[0]])])
}

/// Revocation applies from the next handshake on, even with an expired CRL.
#[tokio::test]
async fn a_revoked_certificate_is_rejected() {
    let dir = std::env::temp_dir().join(format!("revoked-{}", std::process::id()));
    let (own, other) = (authority("own"), authority("other"));
    let server = peer(&dir.join("server"), &own, &(own.pem() + &other.pem()));
    let client = peer(&dir.join("client"), &own, &own.pem());
    let stranger = peer(&dir.join("stranger"), &other, &own.pem());
    let leaf = CertificateDer::from_pem_file(dir.join("client/tls.crt")).expect("just written");
    let (_, parsed) = x509_parser::parse_x509_certificate(&leaf).expect("a certificate");
    let (ca, list) = (dir.join("server/ca.crt"), dir.join("server/crl.pem"));
    fs::write(&list, crl(&own, None)).expect("writable");
    let served = server_config(server, ClientAuth::Unrevoked { ca: &ca, crl: &list }, &[]).expect("TLS");
    let acceptor = TlsAcceptor::from(Arc::new(served));
    let connector = |of: Arc<ReloadingCert>| {
        TlsConnector::from(Arc::new(client_config(&dir.join("client/ca.crt"), Some(of)).expect("TLS")))
    };
    let (connector, of_stranger) = (connector(client), connector(stranger));
    assert!(handshake(&acceptor, &connector).await && handshake(&acceptor, &of_stranger).await);
    fs::write(&list, crl(&own, Some(parsed.raw_serial()))).expect("writable");
    until(&acceptor, &connector, false).await;
    assert!(handshake(&acceptor, &of_stranger).await, "its authority has no list");
    fs::write(&list, crl(&own, None)).expect("writable");
    until(&acceptor, &connector, true).await;
    fs::write(&list, crl_of_version_1(parsed.issuer().as_raw(), parsed.raw_serial())).expect("writable");
    until(&acceptor, &connector, false).await;
    assert!(handshake(&acceptor, &of_stranger).await, "it is not in the list");
    fs::write(&list, crl_of_version_1(parsed.issuer().as_raw(), &[7])).expect("writable");
    until(&acceptor, &connector, true).await;
    // The first CRL is from another key of the same CA, which issued none of these certificates.
    fs::write(&list, crl(&authority("own"), None) + &crl(&own, Some(parsed.raw_serial()))).expect("writable");
    until(&acceptor, &connector, false).await;
    fs::write(&list, crl(&authority("own"), None) + &crl(&own, Some(&[7]))).expect("writable");
    until(&acceptor, &connector, true).await;
    fs::write(&list, "nonsense").expect("writable");
    let error = Revoked::read(&list).expect_err("no list");
    assert!(error.to_string().contains("crl.pem"), "{error}");
    fs::remove_dir_all(&dir).expect("there");
}

/// Returns whether a second handshake between the same peers is full or resumed.
async fn second_handshake(acceptor: &TlsAcceptor, connector: &TlsConnector) -> HandshakeKind {
    let mut kind = None;
    for _ in 0..2 {
        let (a, b) = tokio::io::duplex(64 << 10);
        let name = ServerName::try_from("localhost").expect("a name");
        let (served, connected) = tokio::join!(acceptor.accept(a), connector.connect(name, b));
        let (mut served, mut connected) = (served.expect("believed"), connected.expect("believed"));
        // The session tickets are read with the first byte.
        served.write_u8(1).await.expect("open");
        assert_eq!(connected.read_u8().await.expect("open"), 1);
        kind = connected.get_ref().1.handshake_kind();
    }
    kind.expect("both are done")
}

/// A resumed session would send no certificate, and so would survive its revocation.
#[tokio::test]
async fn sessions_with_certificates_are_never_resumed() {
    let dir = std::env::temp_dir().join(format!("resumed-{}", std::process::id()));
    let own = authority("own");
    let server = peer(&dir.join("server"), &own, &own.pem());
    let client = peer(&dir.join("client"), &own, &own.pem());
    let (ca, list) = (dir.join("server/ca.crt"), dir.join("server/crl.pem"));
    fs::write(&list, crl(&own, None)).expect("writable");
    for version in ["TLS1.2", "TLS1.3"] {
        let policy = Policy::new(version, version, []).expect("known versions");
        // A client that tries to resume sessions.
        let mut eager = client_config_with_policy(&policy, &ca, Some(client.clone())).expect("TLS");
        eager.resumption = Resumption::default();
        let eager = TlsConnector::from(Arc::new(eager));
        let acceptor = |clients: ClientAuth<'_>| {
            TlsAcceptor::from(Arc::new(server_config(server.clone(), clients, &[]).expect("TLS")))
        };
        let taken_up = second_handshake(&acceptor(ClientAuth::None), &eager).await;
        assert_eq!(taken_up, HandshakeKind::Resumed, "{version}: nobody shows anything");
        for clients in
            [ClientAuth::Required(&ca), ClientAuth::Optional(&ca), ClientAuth::Unrevoked { ca: &ca, crl: &list }]
        {
            let kind = second_handshake(&acceptor(clients), &eager).await;
            assert_eq!(kind, HandshakeKind::Full, "{version}: {clients:?}");
        }
        let usual = TlsConnector::from(Arc::new(client_config(&ca, Some(client.clone())).expect("TLS")));
        let kind = second_handshake(&acceptor(ClientAuth::None), &usual).await;
        assert_eq!(kind, HandshakeKind::Full, "{version}: nor does a server count for longer than its authority");
    }
    fs::remove_dir_all(&dir).expect("there");
}

/// `openssl x509 -req` creates such certificates if no extensions are given.
#[tokio::test]
async fn a_client_may_have_a_certificate_of_version_1() {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata");
    let ca = data.join("version1-ca.crt");
    let dir = tempfile::tempdir().expect("a directory");
    let issuer = authority("servers");
    let server = peer(dir.path(), &issuer, &issuer.pem());
    let client = ReloadingCert::load(&data.join("version1.crt"), &data.join("version1.key")).expect("a pair");
    for newest in ["TLS1.2", "TLS1.3"] {
        let policy = Policy::new("", newest, []).expect("known");
        let connected =
            client_config_with_policy(&policy, &dir.path().join("ca.crt"), Some(client.clone())).expect("TLS");
        let connector = TlsConnector::from(Arc::new(connected));
        let check = |ca: &Path, trusts_at: bool| {
            let served = server_config(server.clone(), ClientAuth::Required(ca), &[]).expect("TLS");
            let (acceptor, connector) = (TlsAcceptor::from(Arc::new(served)), connector.clone());
            async move { assert_eq!(handshake(&acceptor, &connector).await, trusts_at, "{newest}") }
        };
        check(&ca, true).await;
        check(&dir.path().join("ca.crt"), false).await;
    }
}

/// One certificate for everything, as `openssl req -x509` makes it.
#[tokio::test]
async fn an_authority_may_be_server_and_client_itself() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut params = CertificateParams::new(["localhost".to_owned()]).expect("a name");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let (cert, file) = (params.self_signed(&key).expect("a certificate"), dir.path().join("all.crt"));
    fs::write(&file, cert.pem()).expect("writable");
    fs::write(dir.path().join("all.key"), key.serialize_pem()).expect("writable");
    let own = ReloadingCert::load(&file, &dir.path().join("all.key")).expect("a pair");
    let served = server_config(own.clone(), ClientAuth::Required(&file), &[]).expect("TLS");
    let connected = client_config(&file, Some(own)).expect("TLS");
    let (acceptor, connector) = (TlsAcceptor::from(Arc::new(served)), TlsConnector::from(Arc::new(connected)));
    assert!(handshake(&acceptor, &connector).await);
    let (a, b) = tokio::io::duplex(64 << 10);
    let elsewhere = ServerName::try_from("example.com").expect("a name");
    let (_, connected) = tokio::join!(acceptor.accept(a), connector.connect(elsewhere, b));
    assert!(connected.is_err(), "it is for another name");
}

/// `openssl req -x509 -CA` creates certificates that a CA signed, and that have `CA:TRUE`.
#[tokio::test]
async fn a_client_may_be_said_to_be_an_authority() {
    let dir = tempfile::tempdir().expect("a directory");
    let issuer = authority("servers");
    let server = peer(dir.path(), &issuer, &issuer.pem());
    let check = async |issuer_is: IsCa, trusts_at: bool| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "clients");
        params.is_ca = issuer_is;
        let issuer =
            CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
                .expect("a certificate");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let cert = params.signed_by(&key, &issuer).expect("a certificate");
        let path = |name: &str| dir.path().join(name);
        fs::write(path("own.crt"), cert.pem()).expect("writable");
        fs::write(path("own.key"), key.serialize_pem()).expect("writable");
        fs::write(path("clients.crt"), issuer.pem()).expect("writable");
        let client = ReloadingCert::load(&path("own.crt"), &path("own.key")).expect("a pair");
        let served = server_config(server.clone(), ClientAuth::Required(&path("clients.crt")), &[]).expect("TLS");
        let connected = client_config(&path("ca.crt"), Some(client)).expect("TLS");
        let (acceptor, connector) = (TlsAcceptor::from(Arc::new(served)), TlsConnector::from(Arc::new(connected)));
        assert_eq!(handshake(&acceptor, &connector).await, trusts_at);
    };
    check(IsCa::Ca(BasicConstraints::Unconstrained), true).await;
    // A trusted leaf certificate may not sign others.
    check(IsCa::ExplicitNoCa, false).await;
}

#[tokio::test]
async fn handshakes_name_the_current_client_and_front_proxy_cas() {
    let dir = tempfile::tempdir().expect("a directory");
    let [clients, proxy] = ["clients", "proxy"].map(|name| {
        fs::write(dir.path().join(name), authority(name).pem()).expect("writable");
        dir.path().join(name)
    });
    let trust = ClientTrust::load(&clients).and_then(|trust| trust.with_front_proxy(&proxy)).expect("CAs");
    let verifier = deferred_verifier(&trust);
    let names = || {
        use x509_parser::prelude::{FromDer as _, X509Name};
        let text = |name: &DistinguishedName| X509Name::from_der(name.as_ref()).expect("DER").1.to_string();
        Vec::from_iter(verifier.root_hint_subjects().iter().map(text))
    };
    assert_eq!(names(), ["CN=proxy", "CN=clients"]);
    assert!(!trust.trusts(&certificates(&proxy).expect("a CA")));
    fs::write(&clients, authority("renewed").pem()).expect("writable");
    trust.clients.reload();
    assert_eq!(names(), ["CN=proxy", "CN=renewed"]);
}

#[tokio::test]
async fn p521_works_for_cas_servers_and_clients() {
    let dir = tempfile::tempdir().expect("a directory");
    let new = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-521";
    let script = format!(
        "{new} -subj /CN=ca -keyout other.key -out other; {new} -subj /CN=ca -keyout ca.key -out ca
         {new} -subj /CN=leaf -addext subjectAltName=DNS:localhost -CA ca -CAkey ca.key -keyout key -out cert"
    );
    let made = std::process::Command::new("sh").args(["-ec", &script]).current_dir(&dir).output().expect("sh runs");
    assert!(made.status.success(), "{made:?}");
    let [ca, other, cert, key] = ["ca", "other", "cert", "key"].map(|name| dir.path().join(name));
    let identity = ReloadingCert::load(&cert, &key).expect("a pair");
    for (trusted, expected) in [(&ca, true), (&other, false)] {
        let server = server_config(identity.clone(), ClientAuth::Required(trusted), &[]).expect("TLS");
        let client = client_config(&ca, Some(identity.clone())).expect("TLS");
        assert_eq!(handshake(&Arc::new(server).into(), &Arc::new(client).into()).await, expected);
    }
}

//! [`Folder`] against a loopback server that replays providers' responses.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, mpsc};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use tempfile::NamedTempFile;

use crate::s3::Folder;
use crate::settings::S3;

const AWS: &str = r#"xmlns="http://s3.amazonaws.com/doc/2006-03-01/""#;
const ENCODED: &str = "<EncodingType>url</EncodingType>";

/// `head` is a status, optionally followed by headers.
fn response(head: &str, body: &str) -> String {
    format!("HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

fn error(status: u16, code: &str) -> String {
    response(&format!("{status} Error"), &format!("<Error><Code>{code}</Code></Error>"))
}

fn page(namespace: &str, key: &str, rest: &str) -> String {
    let details = "<Size>1</Size><ETag>a</ETag><LastModified>2027-01-01T00:00:00Z</LastModified>";
    let contents = format!("<Contents><Key>{key}</Key>{details}</Contents>");
    response("200 OK", &format!("<ListBucketResult {namespace}>{contents}{rest}</ListBucketResult>"))
}

/// Sends each response once. Returns the settings for the server, and the heads of the requests.
fn serve(responses: Vec<String>, tls: Option<ServerConfig>) -> (S3, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let scheme = if tls.is_some() { "https" } else { "http" };
    let endpoint = format!("{scheme}://{}", listener.local_addr().expect("bound"));
    let ((sender, requests), tls) = (mpsc::channel(), tls.map(Arc::new));
    std::thread::spawn(move || -> anyhow::Result<()> {
        for response in responses {
            let (socket, _) = listener.accept()?;
            sender.send(match tls.clone() {
                Some(tls) => answer(StreamOwned::new(ServerConnection::new(tls)?, socket), &response)?,
                None => answer(socket, &response)?,
            })?;
        }
        Ok(())
    });
    (S3 { endpoint, bucket: "b".into(), ..S3::default() }, requests)
}

fn answer(stream: impl Read + Write, response: &str) -> io::Result<String> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head)? > "\r\n".len() {}
    if head.starts_with("PUT") && response.contains("200 OK") {
        stream.get_mut().write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
        stream.read_exact(&mut [0; "data".len()])?;
    }
    stream.get_mut().write_all(response.as_bytes())?;
    Ok(head)
}

fn folder(name: &str, responses: Vec<String>) -> (Folder, mpsc::Receiver<String>) {
    let (settings, requests) = serve(responses, None);
    (Folder::new(&S3 { folder: name.into(), ..settings }).expect("valid"), requests)
}

fn file(contents: &str) -> NamedTempFile {
    let file = NamedTempFile::new().expect("a file");
    std::fs::write(&file, contents).expect("writable");
    file
}

#[test]
fn keys_are_found_in_every_encoding() {
    for (name, key, rest) in [
        ("a b+c", "a+b%2Bc/one", ENCODED),
        ("a b+c", "a%20b%2Bc%2Fone", ENCODED),
        ("a b+c", "a%20b+c/one", ENCODED),
        ("a b+c", "a b+c/one", ""),
        ("a b+c", "a+b%2Bc/one", ""),
        ("a%20b", "a%20b/one", ENCODED),
        ("a%20b", "a%2520b/one", ENCODED),
        ("ä&b", "%C3%A4%26b/one", ENCODED),
        ("ä&b", "&#228;&amp;b/one", ""),
    ] {
        assert_eq!(folder(name, vec![page(AWS, key, rest)]).0.list("o").expect(key), ["one"], "{key}");
    }
    for (rest, expected) in [(ENCODED, "o n+e"), ("", "o+n%2Be")] {
        assert_eq!(folder("", vec![page(AWS, "o+n%2Be", rest)]).0.list("o").expect("listed"), [expected]);
    }
}

#[test]
fn listings_may_have_any_namespace() {
    for namespace in [AWS, "xmlns='http://doc.s3.amazonaws.com/2006-03-01'", ""] {
        assert_eq!(folder("", vec![page(namespace, "one", "")]).0.list("").expect(namespace), ["one"]);
    }
}

#[test]
fn a_listing_that_is_not_understood_is_an_error() {
    for wrong in [page(AWS, "other/one", ""), response("200 OK", "<html/>"), response("200 OK", "")] {
        assert!(folder("a", vec![wrong.clone()]).0.list("").is_err(), "{wrong}");
    }
}

#[test]
fn truncated_listings_are_continued() {
    for (rest, expected) in
        [("<NextContinuationToken>a+%=</NextContinuationToken>", "continuation-token=a%2B%25%3D"), ("", "marker=one")]
    {
        let first = page(AWS, "one", &format!("{ENCODED}<IsTruncated>true</IsTruncated>{rest}"));
        let (folder, requests) = folder("", vec![first, page(AWS, "two", "<IsTruncated>false</IsTruncated>")]);
        assert_eq!(folder.list("").expect("listed"), ["one", "two"]);
        assert!(requests.iter().nth(1).expect("two requests").contains(expected), "{expected}");
    }
}

#[test]
fn uploads_have_the_checksum_that_object_lock_requires() {
    let (folder, requests) = folder("", vec![response("200 OK", ""), response("200 OK", "data")]);
    folder.put("one", file("data").path()).expect("uploaded");
    let request = requests.recv().expect("a request");
    assert!(request.contains("content-md5: jXd/OF09/siBXSD3SWAm3A=="), "{request}");
}

#[test]
fn a_repeated_upload_succeeds_if_the_locked_object_is_the_same() {
    let put = |stored| {
        let (folder, _requests) = folder("", vec![error(403, "RetentionPolicyNotMet"), stored]);
        folder.put("one", file("data").path()).map_err(|error| format!("{error:#}"))
    };
    assert_eq!(put(response("200 OK", "data")), Ok(()));
    for stored in [response("200 OK", "other"), error(404, "NoSuchKey")] {
        assert!(put(stored).expect_err("not stored").contains("RetentionPolicyNotMet"));
    }
}

#[test]
fn pruning_reports_what_the_bucket_did() {
    for (answer, expected) in [
        (response("204 No Content", ""), Some("pruned one from bucket b")),
        (response("204 No Content\r\nx-amz-delete-marker: false", ""), Some("pruned one")),
        (response("204 No Content\r\nx-amz-delete-marker: true", ""), Some("lifecycle rule")),
        (error(404, "NoSuchKey"), Some("already deleted")),
        (error(403, "AccessDenied"), Some("kept one")),
        (error(403, "RetentionPolicyNotMet"), Some("403 Forbidden RetentionPolicyNotMet")),
        (error(409, "ObjectLockedByBucketPolicy"), Some("kept one")),
        (error(400, "InvalidRequest"), Some("kept one")),
        (error(451, ""), Some("kept one")),
        (error(403, "SignatureDoesNotMatch"), None),
        (error(404, "NoSuchBucket"), None),
        (error(503, "SlowDown"), None),
    ] {
        let outcome = folder("", vec![answer.clone()]).0.prune("one");
        assert_eq!(outcome.is_ok(), expected.is_some(), "{answer}");
        assert!(outcome.unwrap_or_default().contains(expected.unwrap_or_default()), "{answer}");
    }
    assert!(folder("", vec![error(403, "AccessDenied")]).0.delete("one").is_err());
}

#[test]
fn ca_file_holds_the_servers_ca_or_its_self_signed_certificate() {
    let params = |name: &str| CertificateParams::new([name.to_owned()]).expect("a name");
    let key = || KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    // With CA:TRUE, as `openssl req -x509` creates them.
    let [own, other, misnamed] = ["127.0.0.1", "127.0.0.1", "s3.example.com"].map(|name| {
        let mut params = params(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, key()).expect("a certificate")
    });
    let leaf_key = key();
    let leaf = params("127.0.0.1").signed_by(&leaf_key, &own).expect("a certificate");
    for (case, certificate, key, trusted, is_valid) in [
        ("issued", leaf.der(), &leaf_key, other.pem() + &own.pem(), true),
        ("self-signed", own.der(), own.key(), own.pem(), true),
        ("another CA", leaf.der(), &leaf_key, other.pem(), false),
        ("another certificate", own.der(), own.key(), other.pem(), false),
        ("another name", misnamed.der(), misnamed.key(), misnamed.pem(), false),
    ] {
        let tls = ServerConfig::builder_with_provider(daemon::tls::provider())
            .with_safe_default_protocol_versions()
            .expect("supported")
            .with_no_client_auth()
            .with_single_cert(vec![certificate.clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()))
            .expect("a key pair");
        let ((settings, _requests), ca) = (serve(vec![page(AWS, "one", "")], Some(tls)), file(&trusted));
        let listed = Folder::new(&S3 { ca_file: Some(ca.path().into()), ..settings }).expect("valid").list("");
        assert_eq!(listed.is_ok(), is_valid, "{case}: {listed:?}");
        assert!(listed.err().is_none_or(|error| format!("{error:#}").contains("certificate")), "{case}");
    }
}

//! Verifies an OCI or `docker save` archive while copying it, and gives its images the names that the kubelet looks up.
//!
//! containerd registers an image's name before it unpacks the layers, so a corrupt archive must not reach it.

use std::collections::HashMap;
use std::io::{BufRead as _, BufReader, BufWriter, Read, Write};

use anyhow::{Context as _, ensure};
use host_setup::rest::each;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

const OCI_INDEX: &str = "index.json";
const DOCKER_INDEX: &str = "manifest.json";
const NAME: &str = "io.containerd.image.name";
const REF_NAME_ANNOTATION: &str = "org.opencontainers.image.ref.name";
const GZIP: &[u8] = &[0x1f, 0x8b];
const ZSTD: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
/// The limit on the total size of the manifests and configurations in an archive.
const MAX_JSON_BYTES: u64 = 32 << 20;
const MAX_FILES: usize = 100_000;
const MAX_INDEX_DEPTH: u8 = 4;
const CORRUPT: &str = "the image archive is corrupt or incomplete (create it again, for example with `docker save`)";

/// What verification needs to know of one file in the archive.
#[derive(Default)]
struct File {
    /// The digest of the content, unless the file is compressed or a link.
    plain_digest: Option<String>,
    json: Value,
}

type Files = HashMap<String, File>;

/// Copies a plain or gzip archive to a plain one, and returns the image names. `tag` replaces the name in the archive.
pub fn copy(input: &mut dyn Read, output: &mut dyn Write, tag: Option<&str>) -> anyhow::Result<Vec<String>> {
    let tag = tag.map(normalize_image_name).transpose()?;
    let mut input = BufReader::new(input);
    ensure!(!input.fill_buf()?.starts_with(ZSTD), "zstd archives are not supported; decompress it with `unzstd` first");
    let is_gzip = input.fill_buf()?.starts_with(GZIP);
    let mut input: Box<dyn Read> =
        if is_gzip { Box::new(flate2::bufread::MultiGzDecoder::new(input)) } else { Box::new(input) };
    let mut output = tar::Builder::new(BufWriter::new(output));
    let files = copy_files(&mut input, &mut output).map_err(|error| match error.downcast_ref::<std::io::Error>() {
        Some(io) if io.raw_os_error().is_some() => error,
        // The tar reader quotes the bytes that it could not parse.
        Some(_) => anyhow::anyhow!("{CORRUPT}: it is not a valid tar file"),
        None => error.context(CORRUPT),
    })?;
    let is_oci = files.contains_key(OCI_INDEX) && files.contains_key("oci-layout");
    let index_name = if is_oci { OCI_INDEX } else { DOCKER_INDEX };
    let index =
        files.get(index_name).context("it is not an image archive; create one with `docker save` or `podman save`")?;
    let mut index = index.json.clone();
    let images = if is_oci { index.get_mut("manifests") } else { Some(&mut index) }.and_then(Value::as_array_mut);
    let images = images.filter(|all| !all.is_empty() && all.iter().all(Value::is_object)).context(CORRUPT)?;
    ensure!(tag.is_none() || images.len() == 1, "--tag names one image, but the archive has {}", images.len());
    let mut names = Vec::new();
    for image in images {
        let name_image = if is_oci { name_oci_image } else { name_docker_image };
        names.extend(name_image(image, &files, tag.as_deref())?);
    }
    ensure!(!names.is_empty(), "the archive does not name its image; pass --tag NAME:TAG");
    let index = index.to_string();
    output.append_data(&mut crate::oci::header(0o644, index.len()), index_name, index.as_bytes())?;
    output.into_inner()?.flush()?;
    Ok(names)
}

/// Hashes and counts the bytes that are read through it.
struct HashingReader<R> {
    inner: R,
    hash: Sha256,
    length: u64,
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.hash.update(&buffer[..length]);
        self.length += length as u64;
        Ok(length)
    }
}

/// Copies everything but the indexes, and verifies each file that is named after its digest.
fn copy_files(input: &mut dyn Read, output: &mut tar::Builder<impl Write>) -> anyhow::Result<Files> {
    let (mut archive, mut files, mut json_bytes) = (tar::Archive::new(input), Files::new(), 0_u64);
    for entry in archive.entries()? {
        ensure!(files.len() < MAX_FILES, "it has more than {MAX_FILES} files");
        let entry = entry?;
        let (path, size) = (entry.path()?.to_string_lossy().trim_start_matches("./").to_owned(), entry.size());
        if let Some(target) = entry.link_name()? {
            output.append_link(&mut entry.header().clone(), &path, target)?;
            files.insert(path, File::default());
        } else if entry.header().entry_type().is_file() {
            let (mut content, mut head) = (HashingReader { inner: entry, hash: Sha256::new(), length: 0 }, Vec::new());
            content.by_ref().take(512).read_to_end(&mut head)?;
            if matches!(head.trim_ascii_start(), [b'{' | b'[', ..]) && !head.contains(&0) {
                json_bytes = json_bytes.saturating_add(size);
                ensure!(json_bytes <= MAX_JSON_BYTES, "its manifests exceed the limit of 32 MiB");
                content.read_to_end(&mut head)?;
            }
            if path != OCI_INDEX && path != DOCKER_INDEX {
                let mut header = crate::oci::header(0o644, size.try_into()?);
                output.append_data(&mut header, &path, head.as_slice().chain(&mut content))?;
            }
            let digest = hex::encode(content.hash.finalize());
            ensure!(content.length == size, "{path:?} is truncated");
            let named =
                path.strip_prefix("blobs/sha256/").or(path.strip_suffix(".json").filter(|stem| stem.len() == 64));
            ensure!(named.is_none_or(|named| named == digest), "{path:?} does not match its digest");
            let plain_digest = (!head.starts_with(GZIP) && !head.starts_with(ZSTD)).then(|| format!("sha256:{digest}"));
            files.insert(path, File { plain_digest, json: serde_json::from_slice(&head).unwrap_or_default() });
        }
    }
    // Reads the tar padding and the gzip checksum, so that the writer of a pipe can finish.
    std::io::copy(&mut archive.into_inner().take(1 << 20), &mut std::io::sink())?;
    Ok(files)
}

fn find<'a>(files: &'a Files, path: Option<&str>) -> anyhow::Result<&'a File> {
    let path = path.unwrap_or_default();
    files.get(path).with_context(|| format!("{CORRUPT}: {path:?} is missing"))
}

fn check_architecture(config: &Value) -> anyhow::Result<()> {
    let (found, own) = (config["architecture"].as_str().context(CORRUPT)?, daemon::architecture());
    ensure!(found == own, "the image is for {found:?}, but this host is {own}; build it with --platform linux/{own}");
    Ok(())
}

/// Checks that the archive has everything that this host needs of a manifest or multi-platform index.
fn check_oci(descriptor: &Value, files: &Files, depth: u8) -> anyhow::Result<()> {
    let blob = |descriptor: &Value| {
        find(
            files,
            descriptor["digest"].as_str().map(|digest| format!("blobs/{}", digest.replace(':', "/"))).as_deref(),
        )
    };
    let manifest = &blob(descriptor)?.json;
    if manifest["manifests"].is_array() && depth < MAX_INDEX_DEPTH {
        let own = daemon::architecture();
        let fits = |child: &&Value| child["platform"]["architecture"].as_str().is_none_or(|found| found == own);
        let child = each(&manifest["manifests"]).find(fits);
        let child =
            child.with_context(|| format!("the image has no {own} variant; build it with --platform linux/{own}"))?;
        return check_oci(child, files, depth + 1);
    }
    check_architecture(&blob(&manifest["config"])?.json)?;
    each(&manifest["layers"]).try_for_each(|layer| blob(layer).map(drop))
}

fn name_oci_image(image: &mut Value, files: &Files, tag: Option<&str>) -> anyhow::Result<Vec<String>> {
    // A reference name without these characters is only a tag.
    let reference = image["annotations"][REF_NAME_ANNOTATION].as_str().filter(|name| name.contains(['/', ':']));
    let Some(name) = tag.or(image["annotations"][NAME].as_str()).or(reference) else { return Ok(Vec::new()) };
    let name = normalize_image_name(name)?;
    check_oci(image, files, 0)?;
    image["annotations"] = json!({NAME: name});
    Ok(vec![name])
}

fn name_docker_image(image: &mut Value, files: &Files, tag: Option<&str>) -> anyhow::Result<Vec<String>> {
    let config = &find(files, image["Config"].as_str())?.json;
    check_architecture(config)?;
    for (index, layer) in each(&image["Layers"]).enumerate() {
        let (found, expected) = (&find(files, layer.as_str())?.plain_digest, &config["rootfs"]["diff_ids"][index]);
        ensure!(found.as_ref().is_none_or(|found| expected == found), "{CORRUPT}: {layer} does not match its digest");
    }
    let own = each(&image["RepoTags"]).filter_map(Value::as_str).filter(|_| tag.is_none());
    let names = own.chain(tag).map(normalize_image_name).collect::<anyhow::Result<Vec<_>>>()?;
    image["RepoTags"] = json!(names);
    Ok(names)
}

/// Adds the default registry, repository prefix and tag to an image name, as the container runtime does.
fn normalize_image_name(name: &str) -> anyhow::Result<String> {
    let (registry, rest) = match name.split_once('/') {
        Some(("index.docker.io", rest)) => ("docker.io", rest),
        Some((first, rest)) if first.contains(['.', ':']) || first == "localhost" => (first, rest),
        _ => ("docker.io", name),
    };
    let repository = rest.split([':', '@']).next().unwrap_or(rest);
    let is_valid = name.chars().all(|c| c.is_ascii_alphanumeric() || "._-/:@".contains(c))
        && !name.split(['/', ':', '@']).any(str::is_empty)
        && !repository.contains(char::is_uppercase);
    ensure!(is_valid, "{name:?} is not a valid image name; pass a lowercase name, such as --tag app:v1");
    let prefix = if registry == "docker.io" && !rest.contains('/') { "library/" } else { "" };
    Ok(format!("{registry}/{prefix}{rest}{}", if repository == rest { ":latest" } else { "" }))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const LAYER: &str = "the content of a layer";

    fn archive(is_oci: bool, name: Option<&str>, architecture: &str) -> Vec<u8> {
        let digest = |text: &str| format!("sha256:{}", hex::encode(Sha256::digest(text)));
        let path = |text: &str| format!("blobs/{}", digest(text).replace(':', "/"));
        let config = json!({"architecture": architecture, "rootfs": {"diff_ids": [digest(LAYER)]}}).to_string();
        let manifest =
            json!({"config": {"digest": digest(&config)}, "layers": [{"digest": digest(LAYER)}]}).to_string();
        let mut files = vec![(path(&config), config.clone())];
        if is_oci {
            let index = json!({"manifests": [{"digest": digest(&manifest), "annotations": {REF_NAME_ANNOTATION: name.unwrap_or("v1")}}]});
            files.extend([(path(LAYER), LAYER.into()), (path(&manifest), manifest)]);
            files.extend([("oci-layout".into(), "{}".into()), (OCI_INDEX.into(), index.to_string())]);
        } else {
            let index = json!([{"Config": path(&config), "Layers": ["a/layer.tar"], "RepoTags": Vec::from_iter(name)}]);
            files.extend([("a/layer.tar".into(), LAYER.into()), (DOCKER_INDEX.into(), index.to_string())]);
        }
        let mut tar = tar::Builder::new(Vec::new());
        for (path, text) in files {
            tar.append_data(&mut crate::oci::header(0o644, text.len()), path, text.as_bytes()).expect("in memory");
        }
        tar.into_inner().expect("in memory")
    }

    fn copied(mut bytes: &[u8], tag: Option<&str>) -> Result<(String, Vec<u8>), String> {
        let mut output = Vec::new();
        let names = copy(&mut bytes, &mut output, tag).map_err(|error| format!("{error:#}"))?;
        Ok((names.join(" "), output))
    }

    #[test]
    fn images_get_full_names_in_both_formats() -> Result<(), String> {
        for is_oci in [false, true] {
            let own = daemon::architecture();
            assert_eq!(copied(&archive(is_oci, Some("app:v1"), own), None)?.0, "docker.io/library/app:v1");
            assert!(copied(&archive(is_oci, None, own), None).is_err_and(|error| error.contains("--tag")));
            let (_, renamed) = copied(&archive(is_oci, None, own), Some("localhost:5000/app"))?;
            assert_eq!(copied(&renamed, None)?.0, "localhost:5000/app:latest");
            assert!(
                copied(&archive(is_oci, Some("a:b"), "mips"), None).is_err_and(|error| error.contains("--platform"))
            );
        }
        Ok(())
    }

    #[test]
    fn a_damaged_archive_is_refused_or_has_an_intact_layer() {
        let (mut rng, mut refused) = (rand::rngs::StdRng::seed_from_u64(1), 0);
        let archives = [false, true].map(|is_oci| archive(is_oci, Some("app:v1"), daemon::architecture()));
        for round in 0..2_000 {
            let mut bytes = archives[round % 2].clone();
            let at = rng.random_range(0..bytes.len());
            if rng.random_bool(0.2) {
                bytes.truncate(at)
            } else {
                bytes[at] ^= rng.random_range(1..=u8::MAX)
            }
            match copied(&bytes, None) {
                Ok((_, output)) => assert!(String::from_utf8_lossy(&output).contains(LAYER), "round {round}"),
                Err(_) => refused += 1,
            }
        }
        assert!(refused > 500, "{refused}");
    }
}

//! `fileKeyRef` (KEP-3721): reads a variable from a file of `NAME='value'` lines that an init container has written.

use std::io::ErrorKind;

use k8s_openapi::api::core::v1::FileKeySelector;
use kubelet_common::blocking;
use kubelet_volumes::sub_path;
use kubelet_volumes::volume::Volumes;

const MAX_BYTES: u64 = 1 << 20;

/// Returns the key's value, or `None` if it is optional and missing or empty.
pub async fn read_key_value(wanted: &FileKeySelector, volumes: &Volumes) -> Result<Option<Vec<u8>>, String> {
    let FileKeySelector { key, path, volume_name, optional } = wanted;
    let volume = volumes.path(volume_name).ok_or_else(|| format!("cannot find the volume {volume_name:?}"))?;
    let (volume, sub) = (volume.to_owned(), path.clone());
    let read = blocking::spawn(move || sub_path::read(&volume, &sub, MAX_BYTES)).await;
    let text = match read.map_err(std::io::Error::other).flatten() {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.map_err(|error| format!("failed to read env file {path:?}: {error}"))?,
    };
    let text = String::from_utf8_lossy(&text);
    match find_key(&text, key)
        .map_err(|why| format!("couldn't parse env file {path:?}: {why}"))?
        .filter(|v| !v.is_empty())
    {
        None if *optional != Some(true) => Err(format!("environment variable key {key:?} not found in file {path:?}")),
        found => Ok(found.map(Into::into)),
    }
}

/// Finds a key. A value can span lines and be followed by a comment. Errors do not quote the file, which may hold
/// secrets.
fn find_key<'a>(mut text: &'a str, key: &str) -> Result<Option<&'a str>, &'static str> {
    let line_end = |text: &'a str| text.split_once('\n').unwrap_or((text, ""));
    loop {
        text = text.trim_start();
        let (line, next) = line_end(text);
        if line.is_empty() {
            return Ok(None);
        } else if line.starts_with('#') {
            text = next;
            continue;
        }
        let (name, _) = line
            .split_once('=')
            .filter(|(name, _)| !name.ends_with([' ', '\t']))
            .ok_or("each line must have the form NAME='value'")?;
        let (value, rest) = match text[name.len() + 1..].strip_prefix('\'') {
            Some(quoted) => quoted.split_once('\'').ok_or("unclosed single quote")?,
            None if line[name.len() + 1..].starts_with(|c: char| !c.is_whitespace()) => {
                return Err("value must be enclosed in single quotes");
            }
            None => ("", &text[line.len()..]),
        };
        let (behind, next) = line_end(rest);
        if behind.trim_start().starts_with(|c| c != '#') {
            return Err("unexpected text after a value; only a comment may follow it");
        } else if name == key {
            return Ok(Some(value));
        }
        text = next;
    }
}

#[cfg(test)]
mod tests {
    use super::find_key;

    #[test]
    fn values_are_in_single_quotes() {
        assert_eq!(find_key("# A='0'\n\n B='x\nA=1' # two\nC=\nA='$y \"z\"'", "A"), Ok(Some("$y \"z\"")));
        assert_eq!((find_key("B='1'\n", "A"), find_key("A= '1'", "A")), (Ok(None), Ok(Some(""))));
        for wrong in ["A=1", "A='1", "A ='1'", "A='1' 2", "A"] {
            assert!(find_key(wrong, "A").is_err(), "{wrong}");
        }
    }
}

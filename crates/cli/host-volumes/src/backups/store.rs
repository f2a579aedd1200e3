//! The places that hold backups: another node's disk, or a folder in S3. Both are plain collections of files.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use backup_storage::s3::{self, Folder};
use bytes::Bytes;
use local_volumes::backups::{Listing, STORE_DIR, STORE_ROUTE};

use crate::kubelets::Kubelets;

/// The limit of a node's listing, which is that of a repository of tens of terabytes.
const MAX_LISTING_BYTES: usize = 256 << 20;
const S3_RETRY_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];
/// How a store in S3 is displayed.
pub const S3_NAME: &str = "S3";

#[derive(Clone)]
pub enum Place {
    Node(String),
    S3(Arc<Folder>),
}

/// A directory in one place.
#[derive(Clone)]
pub struct Store {
    pub place: Place,
    pub kubelets: Kubelets,
    pub dir: String,
}

impl Store {
    pub fn subdirectory(&self, name: &str) -> Self {
        Self { dir: self.path(name), ..self.clone() }
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.dir)
    }

    pub fn node(&self) -> Option<&str> {
        if let Place::Node(node) = &self.place { Some(node) } else { None }
    }

    /// Returns `node NAME` or `S3`.
    pub fn name(&self) -> String {
        self.node().map_or_else(|| S3_NAME.to_owned(), |node| format!("node {node}"))
    }

    /// Says where users find the directory.
    pub fn describe(&self) -> String {
        match &self.place {
            Place::Node(node) => format!("{STORE_DIR}/{} on node {node}", self.dir),
            Place::S3(_) => format!("{} in S3", self.dir),
        }
    }

    fn call(&self, node: &str, request: &str, path: &str, body: Bytes, limit: usize) -> anyhow::Result<Vec<u8>> {
        self.kubelets.post_bytes(node, &format!("{STORE_ROUTE}/{request}path={path}"), body, limit)
    }

    fn with_retries<T>(&self, attempt: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let mut delays = S3_RETRY_DELAYS.into_iter();
        loop {
            self.kubelets.check_interrupt()?;
            match attempt() {
                Err(error) if !s3::is_denied_by_policy(&error) => std::thread::sleep(delays.next().ok_or(error)?),
                result => return result,
            }
        }
    }

    /// Lists the files in the directory and below it.
    pub fn list(&self) -> anyhow::Result<Listing> {
        let mut listing: Listing = match &self.place {
            Place::Node(node) => {
                serde_json::from_slice(&self.call(node, "list?", &self.dir, Bytes::new(), MAX_LISTING_BYTES)?)?
            }
            Place::S3(folder) => {
                let (prefix, objects) = (self.path(""), self.with_retries(|| folder.list_with_sizes(&self.path("")))?);
                let files =
                    objects.iter().filter_map(|(name, size)| Some((name.strip_prefix(&prefix)?.to_owned(), *size)));
                Listing { files: files.collect(), free_bytes: u64::MAX }
            }
        };
        listing.files.retain(|name, _| local_volumes::backups::is_store_path(name));
        Ok(listing)
    }

    pub fn get(&self, name: &str, range: Range<u64>) -> anyhow::Result<Vec<u8>> {
        let (path, length) = (self.path(name), usize::try_from(range.end.saturating_sub(range.start))?);
        let bytes = match &self.place {
            _ if length == 0 => Vec::new(),
            Place::Node(node) => {
                self.call(node, &format!("get?offset={}&length={length}&", range.start), &path, Bytes::new(), length)?
            }
            Place::S3(folder) => self.with_retries(|| folder.get_range(&path, range.clone()))?,
        };
        ensure!(bytes.len() == length, "{name} in {} is truncated or unreadable", self.describe());
        Ok(bytes)
    }

    /// Returns once the file is durable.
    pub fn put(&self, name: &str, bytes: Bytes) -> anyhow::Result<()> {
        match &self.place {
            Place::Node(node) => {
                self.call(node, &format!("put?length={}&", bytes.len()), &self.path(name), bytes, 64).map(drop)
            }
            Place::S3(folder) => self.with_retries(|| folder.put_bytes(&self.path(name), &bytes)),
        }
    }

    pub fn delete(&self, name: &str) -> anyhow::Result<()> {
        match &self.place {
            Place::Node(node) => self.call(node, "delete?", &self.path(name), Bytes::new(), 64).map(drop),
            Place::S3(folder) => self.with_retries(|| folder.delete(&self.path(name)).map(drop)),
        }
    }

    /// Deletes the directory with everything in it.
    pub fn delete_all(&self) -> anyhow::Result<()> {
        match &self.place {
            Place::Node(node) => self.call(node, "delete?", &self.dir, Bytes::new(), 64).map(drop),
            Place::S3(_) => self.list()?.files.keys().try_for_each(|name| self.delete(name)),
        }
    }

    /// Has a node read all its files, and returns those that do not match their names. `None` for S3.
    pub fn damaged_files(&self) -> anyhow::Result<Option<Vec<String>>> {
        let verify = |node| self.call(node, "verify?", &self.dir, Bytes::new(), MAX_LISTING_BYTES);
        self.node().map(|node| Ok(serde_json::from_slice(&verify(node)?)?)).transpose()
    }
}

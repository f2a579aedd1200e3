//! The wire types of `runtime.v1`.

#![allow(clippy::derive_partial_eq_without_eq, clippy::large_enum_variant, missing_docs)]

tonic::include_proto!("runtime.v1");

impl ImageFsInfoResponse {
    /// Returns the main filesystem of images and that of writable layers, which may be the same.
    pub fn primary(&self) -> [Option<&FilesystemUsage>; 2] {
        [self.image_filesystems.first(), self.container_filesystems.first().or(self.image_filesystems.first())]
    }
}

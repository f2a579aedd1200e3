//! The `nft` command: every change is one transaction, which the kernel applies as a whole.

use crate::command::{Error, run};

const NFT: &str = "nft";

pub async fn apply(text: &str) -> Result<(), Error> {
    run(NFT, &["-f", "-"], Some(text)).await.map(drop)
}

/// Returns whether the tables, chains and rules that `text` refers to exist, without changing anything. Only a "no
/// such" error gives false.
pub async fn all_exist(text: &str) -> Result<bool, Error> {
    match run(NFT, &["--check", "-f", "-"], Some(text)).await {
        Err(Error::Failed { stderr, .. }) if stderr.contains("No such file or directory") => Ok(false),
        other => other.map(|_| true),
    }
}

/// The chains of all tables of a family (`ip`, `ip6`), without their rules.
pub async fn list_chains(family: &str) -> Result<String, Error> {
    run(NFT, &["list", "chains", family], None).await
}

/// A table's chains and rules, without the elements of its named sets and the values of its counters. None when there is
/// no such table, or no `nft` that could have made one.
pub async fn list_table(family: &str, table: &str) -> Result<Option<String>, Error> {
    list(&["--terse", "--stateless", "list", "table", family, table]).await
}

/// A map with its elements. None when it does not exist.
pub async fn list_map(family: &str, table: &str, map: &str) -> Result<Option<String>, Error> {
    list(&["list", "map", family, table, map]).await
}

async fn list(args: &[&str]) -> Result<Option<String>, Error> {
    match run(NFT, args, None).await {
        Ok(listing) => Ok(Some(listing)),
        Err(error) if error.is_not_installed() => Ok(None),
        Err(Error::Failed { stderr, .. }) if stderr.contains("No such file or directory") => Ok(None),
        Err(error) => Err(error),
    }
}

//! The host IDs that pods' user namespaces may use: the `kubelet` entry of `/etc/subuid` and `/etc/subgid`.

use std::io::ErrorKind;
use std::ops::Range;

/// The number of IDs in one user namespace. The first block of this size belongs to the host.
pub(crate) const BLOCK_SIZE: u32 = 1 << 16;
/// Without an entry, pods use the blocks below 2^31.
pub(crate) const DEFAULT_BLOCKS: Range<u32> = 1..1 << 15;

/// Returns the numbers of the blocks that pods may use.
pub(crate) fn read() -> Result<Range<u32>, String> {
    let read = |path: &str| match std::fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(format!("failed to read {path}: {error}")),
    };
    usable_id_blocks(&read("/etc/subuid")?, &read("/etc/subgid")?)
}

fn usable_id_blocks(subuid: &str, subgid: &str) -> Result<Range<u32>, String> {
    let users = kubelet_entries(subuid);
    if users.len() > 1 || users != kubelet_entries(subgid) {
        return Err("/etc/subuid and /etc/subgid must give the user kubelet one identical range".to_owned());
    }
    let Some(entry) = users.first() else { return Ok(DEFAULT_BLOCKS) };
    whole_blocks(entry).ok_or_else(|| {
        format!(
            "/etc/subuid: kubelet:{entry} must be FIRST:COUNT and include {BLOCK_SIZE} aligned IDs above the host's"
        )
    })
}

fn kubelet_entries(text: &str) -> Vec<&str> {
    text.lines().filter_map(|line| line.trim().strip_prefix("kubelet:")).collect()
}

/// Returns the blocks inside `FIRST:COUNT`, except the host's and the one with the invalid ID 2^32 - 1.
fn whole_blocks(entry: &str) -> Option<Range<u32>> {
    let (first, count) = entry.split_once(':')?;
    let (first, count) = (first.parse::<u32>().ok()?, count.parse::<u32>().ok()?);
    let blocks = first.div_ceil(BLOCK_SIZE).max(1)..first.saturating_add(count) / BLOCK_SIZE;
    (!blocks.is_empty()).then_some(blocks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_kubelet_entry_counts() {
        let both = |text| usable_id_blocks(text, text).ok();
        assert_eq!(both("ann:100000:65536\n"), Some(DEFAULT_BLOCKS));
        assert_eq!(both("ann:100000:65536\r\nkubelet:196608:131072\r\n"), Some(3..5));
        for bad in ["kubelet:", "kubelet:x:1", "kubelet:0:65536", "kubelet:65536:65536\nkubelet:196608:65536"] {
            assert_eq!(both(bad), None, "{bad}");
        }
        assert!(usable_id_blocks("kubelet:65536:65536", "").is_err());
    }

    #[test]
    fn blocks_stay_inside_the_entry() {
        let (mut seed, mut accepted) = (1_u64, 0);
        let mut next = || {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            seed >> (32 + (seed >> 16) % 20)
        };
        for _ in 0..10_000 {
            let (first, count) = (next(), next());
            let Some(blocks) = whole_blocks(&format!("{first}:{count}")) else { continue };
            let [start, end] = [blocks.start, blocks.end].map(|block| u64::from(block * BLOCK_SIZE));
            assert!(start >= first.max(1) && end <= first + count, "{first}:{count}");
            accepted += 1;
        }
        assert!(accepted > 1000);
    }
}

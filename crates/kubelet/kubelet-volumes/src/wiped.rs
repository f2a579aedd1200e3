//! Recognizes what `wipefs` leaves of a file system. Does no IO.
//!
//! `wipefs` zeroes only the signature. Zeros in its place prove nothing, so the rest of the superblock must be
//! consistent, and the bytes around it must be as `mkfs` wrote them. A damaged or overwritten file system fails these
//! checks.

use std::ops::Range;

pub const EXAMINED_BYTES: usize = 1 << 20;

/// Checks a device's first bytes for one wiped file system. Returns `None` if a superblock value is out of range.
type SuperblockCheck = fn(&[u8]) -> Option<bool>;

const FILE_SYSTEMS: [(&str, SuperblockCheck); 6] = [
    ("ext", is_wiped_ext),
    ("xfs", is_wiped_xfs),
    ("btrfs", is_wiped_btrfs),
    ("f2fs", is_wiped_f2fs),
    ("vfat", is_wiped_fat),
    ("exfat", is_wiped_exfat),
];

/// Returns the type of the wiped file system on a device that begins with `start`.
pub fn detect_file_system(start: &[u8]) -> Option<&'static str> {
    FILE_SYSTEMS.into_iter().find(|(_, check)| check(start) == Some(true)).map(|(name, _)| name)
}

/// Checks `struct ext4_super_block` and the first group descriptor of ext2, ext3 and ext4.
fn is_wiped_ext(start: &[u8]) -> Option<bool> {
    const INCOMPAT_64BIT: u64 = 0x80;
    let superblock = start.get(1024..2048)?;
    let field = |offset| little_endian(superblock, offset, 4);
    let (inodes, first_block, block_shift) = (field(0)?, field(0x14)?, field(0x18).filter(|shift| *shift <= 6)?);
    let (blocks_per_group, inodes_per_group) = (field(0x20).filter(|count| *count > 0)?, field(0x28)?);
    let blocks = field(4)? | if field(0x60)? & INCOMPAT_64BIT == 0 { 0 } else { field(0x150)? << 32 };
    let groups = blocks.checked_sub(first_block)?.div_ceil(blocks_per_group);
    let descriptor = start.get((1024_usize << block_shift).max(2048)..)?;
    // The block bitmap, the inode bitmap and the inode table must lie inside the file system.
    let is_inside = |offset| little_endian(descriptor, offset, 4).is_some_and(|block| (1..blocks).contains(&block));
    Some(
        is_zero(start, 0..1024)
            && is_zero(superblock, 0x38..0x3a)
            && inodes > 0
            && groups.checked_mul(inodes_per_group)? == inodes
            && [0, 4, 8].into_iter().all(is_inside),
    )
}

/// Checks `struct xfs_dsb`, and the headers of the first allocation group in the next two sectors.
fn is_wiped_xfs(start: &[u8]) -> Option<bool> {
    let (blocks, groups) = (big_endian(start, 8, 8)?, big_endian(start, 88, 4)?);
    let blocks_per_group = big_endian(start, 84, 4).filter(|count| *count > 0)?;
    let sector = sector_size(big_endian(start, 102, 2)?)?;
    Some(
        is_zero(start, 0..4)
            // An MBR partition table would be in these bytes.
            && is_zero(start, 440..512)
            && blocks.div_ceil(blocks_per_group) == groups
            && start.get(sector..)?.starts_with(b"XAGF")
            && start.get(2 * sector..)?.starts_with(b"XAGI"),
    )
}

/// Checks `struct btrfs_super_block`, which records its own offset. Btrfs keeps nothing else in the first MiB.
fn is_wiped_btrfs(start: &[u8]) -> Option<bool> {
    const SUPERBLOCK_RANGE: Range<usize> = 0x10000..0x11000;
    let superblock = start.get(SUPERBLOCK_RANGE)?;
    let (sector, node) = (little_endian(superblock, 0x90, 4)?, little_endian(superblock, 0x94, 4)?);
    Some(
        is_zero(start, 0..SUPERBLOCK_RANGE.start)
            && is_zero(start, SUPERBLOCK_RANGE.end..EXAMINED_BYTES)
            && is_zero(superblock, 0x40..0x48)
            && little_endian(superblock, 0x30, 8)? == SUPERBLOCK_RANGE.start as u64
            && sector.is_power_of_two()
            && node.is_power_of_two(),
    )
}

/// Checks `struct f2fs_super_block`, and its copy in the next block.
fn is_wiped_f2fs(start: &[u8]) -> Option<bool> {
    const MAGIC: u64 = 0xf2f5_2010;
    let (superblock, copy) = (start.get(1024..4096)?, start.get(5120..8192)?);
    Some(is_zero(start, 0..1028) && little_endian(copy, 0, 4)? == MAGIC && superblock[4..] == copy[4..])
}

/// Checks the boot sector of FAT12, FAT16 or FAT32, and the first table, which repeats its media type.
fn is_wiped_fat(start: &[u8]) -> Option<bool> {
    const EXTENDED_BOOT_SIGNATURE: u8 = 0x29;
    let boot = start.get(..512)?;
    let sector = sector_size(little_endian(boot, 11, 2)?)?;
    let table = start.get(usize::from(u16::from_le_bytes([boot[14], boot[15]])) * sector..)?;
    // FAT32 has more fields, and leaves the 16-bit size of a table empty.
    let extension = &boot[if is_zero(boot, 22..24) { 64 } else { 36 }..];
    Some(
        boot[0] == 0
            && boot[13].is_power_of_two()
            && extension[2] == EXTENDED_BOOT_SIGNATURE
            && is_zero(extension, 18..26)
            // The only partition that mkfs.fat may enter starts at sector 0.
            && is_zero(boot, 454..458)
            && is_zero(boot, 462..512)
            && table.starts_with(&[boot[21], 0xff]),
    )
}

/// Checks the boot sector of exFAT, and its copy in sector 12. Bytes 106 to 112 include fields that change with use.
fn is_wiped_exfat(start: &[u8]) -> Option<bool> {
    let boot = start.get(..512)?;
    let sector = sector_size(1_u64.checked_shl(boot[108].into())?)?;
    let copy = start.get(12 * sector..13 * sector)?;
    Some(
        is_zero(boot, 3..11)
            && copy[3..].starts_with(b"EXFAT   ")
            && boot[11..106] == copy[11..106]
            && boot[113..510] == copy[113..510],
    )
}

fn sector_size(bytes: u64) -> Option<usize> {
    usize::try_from(bytes).ok().filter(|bytes| bytes.is_power_of_two() && (512..=32768).contains(bytes))
}

fn is_zero(bytes: &[u8], range: Range<usize>) -> bool {
    bytes.get(range).is_some_and(|bytes| bytes.iter().all(|byte| *byte == 0))
}

fn big_endian(bytes: &[u8], offset: usize, length: usize) -> Option<u64> {
    Some(bytes.get(offset..offset + length)?.iter().fold(0, |value, byte| (value << 8) | u64::from(*byte)))
}

fn little_endian(bytes: &[u8], offset: usize, length: usize) -> Option<u64> {
    Some(bytes.get(offset..offset + length)?.iter().rfold(0, |value, byte| (value << 8) | u64::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_devices_and_extreme_values_match_nothing() {
        for length in [0, 1, 511, 512, 2048, 8192, 0x11000, EXAMINED_BYTES] {
            for byte in [0, 1, 2, 9, 0x80, 0xff] {
                assert_eq!(detect_file_system(&vec![byte; length]), None, "{length} bytes of {byte}");
            }
        }
    }
}

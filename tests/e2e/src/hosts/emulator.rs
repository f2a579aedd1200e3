//! Machines with their own kernel and disk, emulated by QEMU, on the hosts' bridge. `disk.sh` makes their first disk.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::machines::address;
use crate::cluster::Background;

/// The host that the first machine replaces.
pub const NAME: &str = "node-1";
/// The host that the second machine replaces.
pub const SECOND: &str = "node-2";
/// Beyond what a script may take: a machine that has gone says nothing.
const SILENCE: Duration = Duration::from_secs(420);

/// Returns the name of the machine's link on the hosts' bridge.
pub fn tap(host: &str) -> String {
    format!("tap-{host}")
}

/// Deletes the disk of a machine that is off, so that it next boots from a new copy.
pub fn wipe(dir: &Path, host: &str) -> anyhow::Result<()> {
    let disk = dir.join(format!("{host}.disk"));
    if disk.exists() { Ok(std::fs::remove_file(disk)?) } else { Ok(()) }
}

/// Boots the machine with additional `kernel_arguments`. It loses its power when the result is dropped.
pub fn start(dir: &Path, host: &str, kernel_arguments: &str) -> anyhow::Result<Background> {
    let (disk, tap, id) = (format!("{host}.disk"), tap(host), &address(host)[9..]);
    if !dir.join(&disk).exists() {
        ensure!(Command::new("cp").args(["--sparse=always", "disk", &disk]).current_dir(dir).status()?.success());
    }
    let mut qemu = Command::new("qemu-system-x86_64");
    let usual = "root=/dev/vda rw console=ttyS0 net.ifnames=0 mitigations=off quiet";
    qemu.current_dir(dir).args(["-append", &format!("{usual} systemd.hostname={host} {kernel_arguments}")]);
    qemu.args(
        format!(
            "-accel tcg -cpu Nehalem -smp 4,sockets=2,cores=2 -m 3G
            -object memory-backend-ram,id=m0,size=1536M -numa node,nodeid=0,cpus=0-1,memdev=m0
            -object memory-backend-ram,id=m1,size=1536M -numa node,nodeid=1,cpus=2-3,memdev=m1
            -nodefaults -display none -serial file:{host}.console -kernel vmlinuz -initrd initrd.img
            -drive file={disk},format=raw,if=virtio -device virtio-rng-pci
            -nic tap,ifname={tap},script=no,downscript=no,model=virtio,mac=52:54:00:00:00:{id}"
        )
        .split_whitespace(),
    );
    Background::start(qemu)
}

/// A script must succeed in every line; returns what it has printed.
pub fn sh(host: &str, script: &str) -> anyhow::Result<String> {
    let mut stream =
        TcpStream::connect_timeout(&SocketAddr::new(address(host).parse()?, 2222), Duration::from_secs(5))?;
    stream.set_read_timeout(Some(SILENCE))?;
    stream.write_all(script.as_bytes()).and_then(|()| stream.shutdown(Shutdown::Write))?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    let answer = String::from_utf8_lossy(&answer);
    let (text, code) = answer.rsplit_once('\n').context("it has hung up")?;
    ensure!(code == "0", "{script}: exit code {code}\n{text}");
    Ok(text.to_owned())
}

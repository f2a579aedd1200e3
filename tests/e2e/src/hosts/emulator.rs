//! A machine with a kernel and a disk of its own, emulated by QEMU, on the hosts' bridge. `disk.sh` has made it.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::machines::address;
use crate::cluster::Background;

/// The host in whose place it is.
pub const NAME: &str = "node-1";
pub const TAP: &str = "emulated";
/// Beyond what a script may take: a machine that has gone says nothing.
const SILENCE: Duration = Duration::from_secs(420);

/// It loses its power when this is dropped.
pub fn start(dir: &Path) -> anyhow::Result<Background> {
    let mut qemu = Command::new("qemu-system-x86_64");
    qemu.current_dir(dir).args(["-append", "root=/dev/vda rw console=ttyS0 net.ifnames=0 quiet"]);
    qemu.args(
        format!(
            "-accel tcg -cpu Nehalem -smp 4,sockets=2,cores=2 -m 3G
            -object memory-backend-ram,id=m0,size=1536M -numa node,nodeid=0,cpus=0-1,memdev=m0
            -object memory-backend-ram,id=m1,size=1536M -numa node,nodeid=1,cpus=2-3,memdev=m1
            -nodefaults -display none -serial file:console -kernel vmlinuz -initrd initrd.img
            -drive file=disk,format=raw,if=virtio -device virtio-rng-pci -nic tap,ifname={TAP},script=no,downscript=no,model=virtio"
        )
        .split_whitespace(),
    );
    Background::start(qemu)
}

/// A script must succeed in every line; returns what it has printed.
pub fn sh(script: &str) -> anyhow::Result<String> {
    let mut stream =
        TcpStream::connect_timeout(&SocketAddr::new(address(NAME).parse()?, 2222), Duration::from_secs(5))?;
    stream.set_read_timeout(Some(SILENCE))?;
    stream.write_all(script.as_bytes()).and_then(|()| stream.shutdown(Shutdown::Write))?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    let answer = String::from_utf8_lossy(&answer);
    let (text, code) = answer.rsplit_once('\n').context("it has hung up")?;
    ensure!(code == "0", "{script}: exit code {code}\n{text}");
    Ok(text.to_owned())
}

//! Test helper, also included by `kubelet-volumes`.

use std::io::Read as _;
use std::path::Path;

/// Makes another process hold a lease on a file until the returned handle is dropped.
pub fn hold_file_lease(path: &Path) -> std::process::ChildStdin {
    use std::process::{Command, Stdio};
    // Until it has called exec, a child of another test may have the file open, too.
    const HOLD: &str = "$SIG{IO} = 'IGNORE'; open F, $ARGV[0]; until (fcntl F, 1024, 1) { $!{EAGAIN} or die $! } \
                        syswrite STDOUT, 1; <STDIN>";
    let mut perl = Command::new("perl");
    let mut holder =
        perl.args(["-e", HOLD]).arg(path).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("perl");
    holder.stdout.take().expect("piped").read_exact(&mut [0]).expect("it has the lease");
    let stdin = holder.stdin.take().expect("piped");
    std::thread::spawn(move || holder.wait());
    stdin
}

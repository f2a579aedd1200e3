//! The `kubeadm` program.

use nix::sys::stat::{Mode, umask};

fn main() -> std::process::ExitCode {
    // Write access to the directories of manifests or programs amounts to root access.
    let of_others = Mode::S_IWGRP | Mode::S_IWOTH;
    umask(umask(of_others) | of_others);
    // Exit as if by SIGPIPE in `kubeadm token list | head`. The signal stays ignored, because a broken connection would
    // raise it too.
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| match panic.to_string() {
        message if message.contains("failed printing to stdout") => std::process::exit(141),
        _ => default_hook(panic),
    }));
    match kubeadm::cli::run(kubeadm::cli::Cli::read(std::env::args_os()).unwrap_or_else(|error| error.exit())) {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            std::process::ExitCode::FAILURE
        }
    }
}

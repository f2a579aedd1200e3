//! `kubeadm`: sets up what a cluster's daemons need.

fn main() -> std::process::ExitCode {
    // `kubeadm token list | head` ends as other programs do; SIGPIPE itself would also come of a connection that breaks.
    let tell = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| match panic.to_string() {
        said if said.contains("failed printing to stdout") => std::process::exit(141),
        _ => tell(panic),
    }));
    match kubeadm::cli::run(kubeadm::cli::Cli::read(std::env::args_os()).unwrap_or_else(|error| error.exit())) {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            std::process::ExitCode::FAILURE
        }
    }
}

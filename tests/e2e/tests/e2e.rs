//! Runs every case, in order, on one cluster that it brings up and takes down, whatever happens.
//!   cargo test -p e2e [-- [--faults | --hosts | --machine] FILTER]

fn main() -> std::process::ExitCode {
    let has = |flag: &str| std::env::args().any(|arg| arg == flag);
    if has("--hosts") || has("--machine") {
        return e2e::hosts::main(if has("--hosts") { e2e::hosts::ALL } else { e2e::hosts::MACHINE });
    }
    e2e::harness::main(if has("--faults") { e2e::cases::FAULTS } else { e2e::cases::ALL })
}

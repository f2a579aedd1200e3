//! `hack/up`: `coxswain up` with the stand-in test images.

use std::path::{Path, PathBuf};
use std::time::Instant;

use coxswain::catalog::Selector;
use coxswain::config::UpArgs;
use coxswain::host;
use coxswain::up::DevOptions;

use crate::{bench, images};

#[derive(Clone, Debug)]
pub struct Options {
    pub dir: PathBuf,
    pub bench: bool,
    pub registry: bool,
    /// The root of the repository, which contains the add-on manifests.
    pub root: PathBuf,
}

/// Creates or resumes the cluster, and prints commands to try.
pub fn run(options: &Options, args: &UpArgs) -> anyhow::Result<()> {
    let development = DevOptions {
        build_images: &|out: &Path| images::build_missing_images(&options.root, &host::bin_dir()?, out),
        serve_images: options.registry,
        addons: &options.root.join("deploy/addons"),
    };
    let (selector, started) = (Selector { name: None, dir: Some(options.dir.clone()) }, Instant::now());
    let cluster = coxswain::up::run(&selector, args, Some(&development))?;
    if options.bench {
        bench::run(&cluster, started.elapsed())?;
    }
    print_hints(&cluster.kubeconfig().to_string_lossy(), options.registry);
    Ok(())
}

fn print_hints(kubeconfig: &str, has_test_images: bool) {
    if has_test_images {
        eprintln!(
            "Nodes pull stand-in test images: {} and busybox:latest are not the real ones. To use only real images, \
             pass --no-registry.",
            images::USER_IMAGE
        );
    }
    println!("kubeconfig: {kubeconfig}");
    println!("try{}:", if host::sudo_user().is_some() { ", in a root shell (sudo -s)" } else { "" });
    println!("  export KUBECONFIG={}", host::shell_quote(kubeconfig));
    println!("  kubectl get nodes -o wide");
    let (image, port) = if has_test_images { (images::WEB_IMAGE, 8080) } else { ("nginx", 80) };
    println!("  kubectl create deployment web --image={image} --replicas=3 --port={port}");
    println!("  kubectl expose deployment web && kubectl get pods,services,endpointslices -o wide");
}

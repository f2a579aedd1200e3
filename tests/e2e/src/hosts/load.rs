//! Writes, one after the other, by a client that knows all API servers as the daemons do.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use host_setup::rest::{Api, TIMEOUT};
use serde_json::json;

use super::Hosts;
use crate::cluster::{PATIENCE, eventually};

const MAPS: &str = "/api/v1/namespaces/kube-public/configmaps";
/// The hosts share two processors, which must not all go into this.
const PAUSE: Duration = Duration::from_millis(100);
/// Each of the three API servers may end once under the client.
const MOST_BROKEN: usize = 3;

#[derive(Debug, Default)]
pub struct Outcome {
    acknowledged: Vec<String>,
    /// What servers have answered other than that it is done.
    refusals: Vec<String>,
    /// Why requests had no answer.
    broken: Vec<String>,
    /// Between two acknowledgements.
    pub longest: Duration,
}

/// While `work` is done. Nothing that was acknowledged may be missing afterwards.
pub fn during(kubeconfig: &Path, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<Outcome> {
    let is_done = AtomicBool::new(false);
    // The work finds the client connected.
    let (text, api) = (std::fs::read(kubeconfig)?, Api::from_file(kubeconfig)?);
    eventually(PATIENCE, || api.get("/readyz"))?;
    let (done, outcome) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write(kubeconfig, text, api, &is_done));
        let done = work();
        is_done.store(true, Ordering::Relaxed);
        (done, writer.join().expect("the writer does not panic"))
    });
    let outcome = done.and(outcome)?;
    let all = eventually(PATIENCE, || Api::from_file(kubeconfig)?.list(MAPS))?;
    let there: BTreeSet<&str> = all.iter().filter_map(|map| map["metadata"]["name"].as_str()).collect();
    let lost: Vec<&String> = outcome.acknowledged.iter().filter(|name| !there.contains(name.as_str())).collect();
    ensure!(lost.is_empty() && !outcome.acknowledged.is_empty(), "lost: {lost:?}");
    let Outcome { acknowledged, refusals, broken, longest } = &outcome;
    println!(
        "  {} writes, {} refused, {} connections broken, at most {longest:.1?} between two",
        acknowledged.len(),
        refusals.len(),
        broken.len()
    );
    Ok(outcome)
}

/// The same, and no write is refused, or takes with all its tries as long as the client waits for one.
pub fn unharmed(kubeconfig: &Path, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let Outcome { refusals, broken, longest, .. } = during(kubeconfig, work)?;
    ensure!(refusals.is_empty(), "refused: {refusals:#?}");
    ensure!(broken.len() <= MOST_BROKEN && longest < TIMEOUT, "no write for {longest:.1?}; broken: {broken:#?}");
    Ok(())
}

/// The same at `cp-1`; and a pod, which tries nothing twice, finds a Service by its name and is answered each time.
pub fn unnoticed(h: &Hosts, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let asks = "while :; do wget -q -O /dev/null http://kept.default:8080 && echo answered; sleep 0.1; done";
    h.sh("cp-1", &format!("kubectl run asker --image=coxswain/web:v1 --command -- sh -c '{asks}'"))?;
    let before = h.awaits("cp-1", "kubectl logs asker | grep answered >/dev/null; kubectl logs asker")?;
    unharmed(&h.kubeconfig("cp-1"), work)?;
    let said = h.awaits("cp-1", "kubectl logs asker")?;
    let (answered, failed): (Vec<_>, Vec<_>) =
        said.lines().skip(before.lines().count()).partition(|it| *it == "answered");
    println!("  {} requests of a pod, {} failed", answered.len() + failed.len(), failed.len());
    ensure!(failed.is_empty() && !answered.is_empty(), "{failed:#?}");
    h.sh("cp-1", "kubectl delete pod asker --now").map(drop)
}

fn write(kubeconfig: &Path, mut text: Vec<u8>, mut api: Api, is_done: &AtomicBool) -> anyhow::Result<Outcome> {
    let (mut outcome, mut last) = (Outcome::default(), Instant::now());
    let mut has_failed = false;
    // The last write is tried again, too.
    while !is_done.load(Ordering::Relaxed) || (has_failed && last.elapsed() < TIMEOUT) {
        let now = std::fs::read(kubeconfig)?;
        if now != text {
            (text, api) = (now, Api::from_file(kubeconfig)?);
        }
        let answer = api.post(MAPS, &json!({"metadata": {"generateName": "load-"}}));
        has_failed = answer.is_err();
        match answer {
            Ok(made) => {
                outcome.acknowledged.extend(made["metadata"]["name"].as_str().map(str::to_owned));
                outcome.longest = outcome.longest.max(std::mem::replace(&mut last, Instant::now()).elapsed());
            }
            // An answer has no cause behind it.
            Err(error) if error.source().is_none() => outcome.refusals.push(error.to_string()),
            Err(error) => outcome.broken.push(format!("{error:#}")),
        }
        std::thread::park_timeout(PAUSE);
    }
    outcome.longest = outcome.longest.max(last.elapsed());
    Ok(outcome)
}

//! Tests the kubelet against a real containerd and a fake API server, in its own network namespace. All steps share one
//! environment, because starting it is the expensive part.

mod api;
mod client;
mod env;
mod firewall;
mod image;
mod scenario;

#[test]
fn the_life_of_pods_on_a_node() {
    // It needs its own thread, so that the unshared namespace does not leak into the test harness.
    let scenario = std::thread::spawn(|| {
        env::enter_own_network();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(scenario::run());
    });
    if let Err(panic) = scenario.join() {
        std::panic::resume_unwind(panic);
    }
}

use serde_json::{Value, json};

use super::*;
use crate::testing::{at, container, exited, pod_of, running, sandbox};

struct Case {
    pod: Pod,
    runtime: PodRuntime,
    sync_state: SyncState,
    probes: BTreeMap<String, ProbeResults>,
    stage: PodLifecycle,
    second: i64,
}

fn case(spec: Value) -> Case {
    Case {
        pod: pod_of(spec),
        runtime: PodRuntime { sandboxes: vec![sandbox("sb", true)], containers: Vec::new() },
        sync_state: SyncState::default(),
        probes: BTreeMap::new(),
        stage: PodLifecycle::Run,
        second: 100,
    }
}

impl Case {
    fn with(mut self, containers: Vec<Container>) -> Case {
        self.runtime.containers = containers;
        self
    }

    fn plan(&self) -> Plan {
        plan_pod_actions(&PlanInput {
            pod: &self.pod,
            stage: &self.stage,
            runtime: &self.runtime,
            sync_state: &self.sync_state,
            probes: &self.probes,
            now: at(self.second),
        })
    }

    /// Summarizes the plan in words such as `start a#0` and `kill a-0`.
    fn words(&self) -> String {
        let plan = self.plan();
        let mut words = Vec::new();
        words.extend(plan.kills.iter().map(|k| format!("kill {}", k.id)));
        words.extend(plan.stop_sandboxes.iter().map(|id| format!("stop {id}")));
        if let Some(job) = &plan.job {
            words.extend(job.create_sandbox.map(|attempt| format!("sandbox#{attempt}")));
            words.extend(job.start.iter().map(|s| format!("start {}#{}", s.name, s.restart_count)));
        }
        words.extend(plan.remove_containers.iter().map(|id| format!("remove {id}")));
        words.extend(plan.waiting.iter().map(|(name, r)| format!("{name}: {}", r.reason)));
        words.extend(plan.finished.then(|| "finished".to_owned()));
        words.join(", ")
    }
}

fn check(case: Case, expected: &str) {
    assert_eq!(case.words(), expected);
}

fn two() -> Value {
    json!({"containers": [{"name": "a", "image": "i"}, {"name": "b", "image": "i"}]})
}

fn with_policy(policy: &str) -> Value {
    json!({"restartPolicy": policy, "containers": [{"name": "a", "image": "i"}]})
}

fn with_init() -> Value {
    json!({
        "initContainers": [
            {"name": "i1", "image": "i"},
            {"name": "s", "image": "i", "restartPolicy": "Always"},
            {"name": "i2", "image": "i"}],
        "containers": [{"name": "a", "image": "i"}]})
}

#[test]
fn a_new_pod_gets_a_sandbox_and_its_containers() {
    let mut new = case(two());
    new.runtime.sandboxes.clear();
    check(new, "sandbox#0, start a#0, start b#0");
    let mut init = case(with_init());
    init.runtime.sandboxes.clear();
    check(init, "sandbox#0, start i1#0");
    check(case(two()).with(vec![running("a", 0), running("b", 0)]), "");
    let mut is_job_running = case(two());
    is_job_running.sync_state.is_job_running = true;
    check(is_job_running, "");
}

#[test]
fn restart_policies() {
    let one = |policy: &str, code: i32| case(with_policy(policy)).with(vec![exited("a", 0, code, 50)]);
    check(one("Always", 0), "start a#1");
    check(one("OnFailure", 1), "start a#1");
    check(one("OnFailure", 0), "stop sb");
    check(one("Never", 1), "stop sb");
    let mut gone = one("Never", 1);
    gone.runtime.sandboxes[0].ready = false;
    gone.sync_state.stopped.insert("sb".into());
    check(gone, "finished");
    let created = container("a", 0, State::Created);
    check(case(with_policy("Never")).with(vec![created]), "start a#1");
}

#[test]
fn crash_loops_back_off() {
    let mut looping = case(with_policy("Always")).with(vec![exited("a", 1, 1, 95)]);
    looping.sync_state.crash_backoff.increase("a", at(80), at(90));
    let plan = looping.plan();
    let message = "back-off 10s restarting failed container=a pod=p_ns(u)";
    assert_eq!(plan.waiting["a"], Reason::new("CrashLoopBackOff", message));
    assert_eq!((plan.wake_at, plan.job), (Some(at(105)), None));
    looping.second = 105;
    check(looping, "start a#2");
}

#[test]
fn a_resize_ends_the_wait_of_a_crash_loop() {
    let mut looping = case(with_policy("Always")).with(vec![exited("a", 1, 137, 95)]);
    looping.sync_state.record_specs(&looping.pod);
    looping.sync_state.crash_backoff.increase("a", at(80), at(90));
    looping.sync_state.record_specs(&looping.pod);
    assert_eq!(looping.words(), "a: CrashLoopBackOff");
    looping.pod.spec.get_or_insert_default().containers[0].resources =
        serde_json::from_value(json!({"limits": {"memory": "1Gi"}})).expect("resources");
    looping.sync_state.record_specs(&looping.pod);
    check(looping, "start a#2");
}

#[test]
fn an_init_container_that_ran_out_of_memory_is_run_again_if_it_may() {
    for (policy, expected) in [("Always", "start i1#1"), ("Never", "start s#0")] {
        let (mut spec, mut starved) = (with_init(), exited("i1", 0, 0, 5));
        spec["restartPolicy"] = json!(policy);
        if let crate::runtime::State::Exited(exit) = &mut starved.state {
            exit.reason = "OOMKilled".into();
        }
        check(case(spec).with(vec![starved]), expected);
    }
}

#[test]
fn a_restart_under_way_is_no_crash_loop() {
    let mut restarting = case(with_policy("Always")).with(vec![exited("a", 0, 1, 95)]);
    let job = restarting.plan().job.expect("the first crash restarts at once");
    restarting.sync_state.record_start(&job.start[0], at(100));
    restarting.sync_state.is_job_running = true;
    assert_eq!(restarting.words(), "");
    restarting.sync_state.record_started("a");
    restarting.sync_state.is_job_running = false;
    check(restarting.with(vec![exited("a", 1, 1, 101)]), "a: CrashLoopBackOff");
}

#[test]
fn failed_pulls_back_off() {
    let mut pulling = case(two()).with(vec![running("b", 0)]);
    pulling.sync_state.record_failure("a", Reason::new("ErrImagePull", "no such host"), at(95));
    let plan = pulling.plan();
    let message = "Back-off pulling image \"i\": ErrImagePull: no such host";
    assert_eq!(plan.waiting["a"], Reason::new("ImagePullBackOff", message));
    pulling.second = 106;
    check(pulling, "start a#0");
}

/// An error that no pull can fix does not cause a pull back-off.
#[test]
fn an_image_that_is_never_pulled_is_looked_for_again() {
    let mut missing = case(two()).with(vec![running("b", 0)]);
    let why = Reason::new("ErrImageNeverPull", "not present");
    missing.sync_state.record_failure("a", why.clone(), at(95));
    assert_eq!(missing.plan().waiting.get("a"), None);
    assert_eq!(missing.sync_state.failures["a"], why);
    missing.second = 101;
    check(missing, "start a#0");
}

#[test]
fn init_containers_run_in_order() {
    check(case(with_init()).with(vec![running("i1", 0)]), "");
    check(case(with_init()).with(vec![exited("i1", 0, 0, 5)]), "start s#0");
    check(case(with_init()).with(vec![running("s", 0), exited("i1", 0, 0, 5)]), "start i2#0");
    check(case(with_init()).with(vec![exited("i2", 0, 1, 50), running("s", 0)]), "start i2#1");
    check(case(with_init()).with(vec![exited("i2", 0, 0, 9), running("s", 0)]), "start a#0");
    let sidecar_died = vec![running("a", 0), exited("i2", 0, 0, 9), exited("s", 0, 1, 50)];
    check(case(with_init()).with(sidecar_died), "start s#1");
    let mut never = with_init();
    never["restartPolicy"] = json!("Never");
    check(case(never).with(vec![exited("i2", 0, 1, 9), running("s", 0)]), "kill s-0");
}

#[test]
fn an_init_container_is_resized_while_it_runs() {
    let mut spec = with_init();
    spec["initContainers"][0]["resources"] = json!({"requests": {"cpu": "2"}});
    let planned = |instance: Container| {
        let mut case = case(spec.clone()).with(vec![Container { resources: Some(Default::default()), ..instance }]);
        case.sync_state.pod_cgroup = Some(PodCgroup::of(&pod_of(with_init())));
        let plan = case.plan();
        (plan.resizes.len(), plan.resizes_pod_cgroup, plan.kills.len())
    };
    assert_eq!(planned(running("i1", 0)), (1, true, 0));
    assert_eq!(planned(exited("i1", 0, 0, 5)), (0, true, 0));
}

#[test]
fn a_sidecar_holds_the_next_until_its_startup_probe_passes() {
    let mut spec = with_init();
    spec["initContainers"][1]["startupProbe"] = json!({"exec": {"command": ["true"]}});
    let mut waiting = case(spec).with(vec![running("s", 0), exited("i1", 0, 0, 5)]);
    assert_eq!(waiting.words(), "");
    waiting.probes.insert("s-0".into(), ProbeResults { startup: Some(Outcome::Success), ..ProbeResults::default() });
    check(waiting, "start i2#0");
}

#[test]
fn failed_probes_kill_the_container() {
    let check = |probed: ProbeResults, policy: &str, expected: Option<&str>| {
        let mut case = case(with_policy(policy)).with(vec![running("a", 0)]);
        case.probes.insert("a-0".into(), probed);
        assert_eq!(case.plan().kills.first().map(|k| k.message.as_str()), expected);
    };
    let failed = Some(Outcome::Failure);
    let will = "Container a failed liveness probe, will be restarted";
    check(ProbeResults { liveness: failed, ..ProbeResults::default() }, "Always", Some(will));
    check(
        ProbeResults { liveness: failed, ..ProbeResults::default() },
        "Never",
        Some("Container a failed liveness probe"),
    );
    let startup = "Container a failed startup probe, will be restarted";
    check(ProbeResults { startup: failed, ..ProbeResults::default() }, "Always", Some(startup));
    check(ProbeResults { readiness: failed, ..ProbeResults::default() }, "Always", None);
}

#[test]
fn a_changed_definition_restarts_only_that_container() {
    let mut changed = running("a", 0);
    changed.hash = "other".into();
    check(case(two()).with(vec![changed, running("b", 0)]), "kill a-0");
}

/// A pod with these containers, whose sandbox lost its process at second 100.
fn lost(spec: Value, containers: Vec<Container>) -> Case {
    let mut lost = case(spec).with(containers);
    lost.runtime.sandboxes[0].ready = false;
    lost
}

impl Case {
    /// Carries out a plan for a lost sandbox as the worker would. Every killed container exits with `code`.
    fn carry_out(&mut self, code: i32) {
        let plan = self.plan();
        self.sync_state.record_displaced(plan.displaced, &self.runtime);
        for container in self.runtime.containers.iter_mut().filter(|c| c.may_run()) {
            *container = exited(&container.name, container.restart_count, code, self.second);
        }
        self.sync_state.stopped.insert("sb".into());
    }
}

#[test]
fn a_lost_sandbox_is_replaced_once_its_containers_are_gone() {
    let mut lost = lost(two(), vec![running("a", 0), exited("b", 0, 137, 50)]);
    assert_eq!(lost.words(), "kill a-0");
    assert_eq!(lost.plan().lost_sandbox.as_deref(), Some("sb"));
    lost.sync_state.killing.insert("a-0".into());
    assert_eq!(lost.words(), "", "a kill under way is not repeated");
    lost.sync_state.killing.clear();
    lost.runtime.containers[0] = exited("a", 0, 137, 60);
    assert_eq!(lost.words(), "stop sb", "its network goes before the next one's comes");
    lost.sync_state.stopped.insert("sb".into());
    check(lost, "sandbox#1, start a#1, start b#1");
}

#[test]
fn a_sandbox_that_is_being_created_is_not_reported_as_lost() {
    let mut starting = lost(two(), Vec::new());
    starting.sync_state.is_job_running = true;
    assert_eq!(starting.plan().lost_sandbox, None);
}

#[test]
fn a_pod_that_is_done_gets_no_other_sandbox() {
    let check = |policy: &str, container: Container, expected: &str| {
        let mut lost = lost(with_policy(policy), vec![container]);
        lost.sync_state.stopped.insert("sb".into());
        let plan = lost.plan();
        assert_eq!((lost.words().as_str(), plan.lost_sandbox), (expected, None));
    };
    check("Never", running("a", 0), "kill a-0");
    check("Never", exited("a", 0, 137, 60), "finished");
    check("OnFailure", exited("a", 0, 0, 60), "finished");
}

#[test]
fn a_displaced_container_has_not_crashed() {
    let mut displaced = lost(with_policy("Always"), vec![running("a", 1), exited("a", 0, 1, 80)]);
    displaced.sync_state.crash_backoff.increase("a", at(80), at(82));
    displaced.carry_out(143);
    check(displaced, "sandbox#1, start a#2, remove a-0");
    let mut crashed = lost(with_policy("Always"), vec![exited("a", 1, 1, 95)]);
    crashed.sync_state.crash_backoff.increase("a", at(80), at(82));
    crashed.carry_out(143);
    check(crashed, "sandbox#1, a: CrashLoopBackOff");
}

#[test]
fn a_displaced_container_has_not_succeeded() {
    let mut tidy = lost(with_policy("OnFailure"), vec![running("a", 0)]);
    tidy.carry_out(0);
    check(tidy, "sandbox#1, start a#1");
}

#[test]
fn a_new_sandbox_does_not_repeat_what_succeeded_in_the_old() {
    let mut spec = two();
    spec["restartPolicy"] = json!("OnFailure");
    let mut renewed = case(spec).with(vec![running("a", 1), exited("b", 0, 0, 50)]);
    renewed.runtime.sandboxes = vec![sandbox("new", true), sandbox("sb", false)];
    renewed.runtime.containers[0].sandbox_id = "new".into();
    check(renewed, "");
}

#[test]
fn termination_stops_sidecars_last() {
    let mut ending = case(with_init()).with(vec![running("a", 0), running("s", 0)]);
    ending.stage = PodLifecycle::Terminate { grace_seconds: 7, failed: None };
    assert_eq!(ending.words(), "kill a-0");
    assert_eq!(ending.plan().kills[0].grace_seconds, 7);
    ending.runtime.containers[0] = exited("a", 0, 0, 60);
    assert_eq!(ending.words(), "kill s-0");
    ending.runtime.containers[1] = exited("s", 0, 0, 60);
    assert_eq!(ending.words(), "stop sb");
    ending.runtime.sandboxes[0].ready = false;
    assert_eq!(ending.words(), "stop sb", "it may have lost its process and nothing else");
    ending.sync_state.stopped.insert("sb".into());
    check(ending, "finished");
}

#[test]
fn only_the_newest_dead_instance_is_kept() {
    let old = vec![running("a", 2), exited("a", 1, 1, 50), exited("a", 0, 1, 40), running("b", 0)];
    check(case(two()).with(old), "remove a-0");
}

#[test]
fn the_deadline_wakes_the_worker() {
    let mut spec = with_policy("Always");
    spec["activeDeadlineSeconds"] = json!(30);
    let mut case = case(spec).with(vec![running("a", 0)]);
    case.pod.status = Some(serde_json::from_value(json!({"startTime": at(90).to_string()})).expect("a status"));
    assert_eq!(case.plan().wake_at, Some(at(120)));
    case.pod.status.get_or_insert_default().phase = Some("Succeeded".into());
    assert_eq!(active_deadline(&case.pod), None);
}

fn ruled(action: &str) -> Value {
    json!({"name": "a", "image": "i", "restartPolicy": "Never",
        "restartPolicyRules": [{"action": action, "exitCodes": {"operator": "In", "values": [42]}}]})
}

#[test]
fn a_container_has_rules_and_a_policy_of_its_own() {
    let pod = || case(json!({"restartPolicy": "Always", "containers": [ruled("Restart")]}));
    check(pod().with(vec![exited("a", 0, 42, 50)]), "start a#1");
    check(pod().with(vec![exited("a", 0, 1, 50)]), "stop sb");
    let own =
        json!({"restartPolicy": "Never", "containers": [{"name": "a", "image": "i", "restartPolicy": "OnFailure"}]});
    check(case(own).with(vec![exited("a", 0, 1, 50)]), "start a#1");
    let init = json!({"restartPolicy": "Always", "initContainers": [ruled("Restart")], "containers": [{"name": "b", "image": "i"}]});
    let mut failed = case(init).with(vec![exited("a", 0, 1, 50)]);
    failed.runtime.sandboxes[0].ready = false;
    failed.sync_state.stopped.insert("sb".into());
    check(failed, "finished");
}

#[test]
fn one_container_restarts_all() {
    let plain = |name: &str| json!({"name": name, "image": "i"});
    let pod = || {
        case(
            json!({"restartPolicy": "Never", "initContainers": [plain("i")], "containers": [ruled("RestartAllContainers"), plain("b")]}),
        )
    };
    let after = |instance: Container| Container { created_at: at(60), ..instance };
    let (init, cause) = (exited("i", 0, 0, 2), exited("a", 0, 42, 50));
    check(pod().with(vec![running("b", 0), cause.clone(), init.clone()]), "kill b-0");
    let late = Container { round: Some(Timestamp::UNIX_EPOCH), ..after(running("b", 0)) };
    check(pod().with(vec![late, cause.clone(), init.clone()]), "kill b-0");
    let ended = vec![exited("b", 0, 137, 52), cause, init];
    check(pod().with(ended.clone()), "start i#1");
    let through = [vec![after(exited("i", 1, 0, 61))], ended].concat();
    check(pod().with(through), "start a#1, start b#1, remove i-0");
    // The old exit of `b` does not count, even after the instance that triggered the restart is gone.
    let anew = |instance| Container { round: Some(at(50)), ..after(instance) };
    let rest = vec![anew(exited("a", 1, 0, 70)), anew(exited("i", 1, 0, 61)), exited("b", 0, 137, 52)];
    check(pod().with(rest), "start b#1");
}

#[test]
fn a_sidecar_that_is_stopped_at_the_end_restarts_nothing() {
    let mut sidecar = ruled("RestartAllContainers");
    sidecar["restartPolicy"] = "Always".into();
    let spec =
        json!({"restartPolicy": "Never", "initContainers": [sidecar], "containers": [{"name": "b", "image": "i"}]});
    let pod = |instances| case(spec.clone()).with(instances);
    check(pod(vec![exited("b", 0, 0, 40), exited("a", 0, 42, 50)]), "stop sb");
    check(pod(vec![exited("b", 0, 137, 52), exited("a", 0, 42, 50)]), "start a#1");
    // `a` exits again in its second round, before `b` has restarted.
    let again = Container { created_at: at(60), ..exited("a", 1, 42, 70) };
    check(pod(vec![again, exited("b", 0, 137, 52)]), "start a#2");
}

#[test]
fn what_is_never_restarted_does_not_follow_into_a_new_sandbox() {
    let once = json!({"name": "b", "image": "i", "restartPolicy": "Never"});
    let lost = Container { sandbox_id: "lost".into(), ..exited("b", 0, 137, 50) };
    let mut moved = case(json!({"containers": [{"name": "a", "image": "i"}, once]})).with(vec![running("a", 1), lost]);
    moved.sync_state.displaced.insert("b-0".into(), None);
    check(moved, "");
}

#[test]
fn a_container_killed_by_its_probe_has_not_succeeded() {
    let mut hung = case(with_policy("OnFailure")).with(vec![running("a", 0)]);
    hung.probes.insert("a-0".into(), ProbeResults { liveness: Some(Outcome::Failure), ..ProbeResults::default() });
    hung.sync_state.record_kills(&hung.plan(), &hung.runtime, at(100));
    check(hung.with(vec![exited("a", 0, 0, 100)]), "start a#1");
}

#[test]
fn a_sidecar_runs_its_hook_at_once_and_gets_the_remaining_grace() {
    let sidecar = json!({"name": "s", "image": "i", "restartPolicy": "Always", "lifecycle": {"preStop": {}}});
    let mut ending = case(json!({"initContainers": [sidecar], "containers": [{"name": "a", "image": "i"}]}));
    ending = ending.with(vec![running("a", 0), running("s", 0)]);
    ending.stage = PodLifecycle::Terminate { grace_seconds: 8, failed: None };
    let kills = |case: &Case| Vec::from_iter(case.plan().kills.iter().map(|kill| (kill.steps, kill.grace_seconds)));
    assert_eq!(kills(&ending), [(KillSteps::HookAndSignal, 8), (KillSteps::Hook, 8)]);
    ending.sync_state.record_kills(&ending.plan(), &ending.runtime, at(100));
    (ending.sync_state.finished_pre_stop, ending.second) = (["s-0".to_owned()].into(), 105);
    assert_eq!(kills(&ending), [(KillSteps::HookAndSignal, 8)]);
    assert_eq!(kills(&ending.with(vec![running("s", 0)])), [(KillSteps::Signal, 3)]);
}

#[test]
fn another_image_is_pulled_at_once() {
    let mut wrong = case(with_policy("Always"));
    wrong.sync_state.record_specs(&wrong.pod);
    wrong.sync_state.record_failure("a", Reason::new("ErrImagePull", ""), at(100));
    wrong.sync_state.record_specs(&wrong.pod);
    assert_eq!(wrong.words(), "a: ImagePullBackOff");
    wrong.pod.spec.get_or_insert_default().containers[0].image = Some("right".into());
    wrong.sync_state.record_specs(&wrong.pod);
    check(wrong, "start a#0");
}

#[test]
fn sidecars_stop_in_turn_whatever_their_probes_say_until_the_time_is_up() {
    let sidecars = ["s", "t"].map(|name| json!({"name": name, "image": "i", "restartPolicy": "Always"}));
    let spec =
        json!({"restartPolicy": "Never", "initContainers": sidecars, "containers": [{"name": "a", "image": "i"}]});
    let mut done = case(spec).with(vec![exited("a", 0, 0, 100), running("s", 0), running("t", 0)]);
    done.probes.insert("s-0".into(), ProbeResults { liveness: Some(Outcome::Failure), ..ProbeResults::default() });
    assert_eq!((done.words().as_str(), done.plan().wake_at), ("kill t-0", Some(at(130))));
    (done.sync_state.stopping_since, done.second) = (Some(at(100)), 130);
    assert_eq!((done.words().as_str(), done.plan().wake_at), ("kill t-0, kill s-0", None));
}

#[test]
fn another_image_is_started_whatever_the_policy() {
    let old = Container { hash: "of another image".into(), ..running("a", 0) };
    let restarting = case(with_policy("Never")).with(vec![old]).plan().restarting;
    let mut killed = case(with_policy("Never")).with(vec![exited("a", 0, 143, 95)]);
    killed.sync_state.restarting.extend(restarting);
    check(killed, "start a#1");
}

#[test]
fn a_count_outlives_its_container_and_a_failed_pull_is_no_crash() {
    let mut pruned = case(with_policy("Always"));
    let reported = json!({"containerStatuses": [{"name": "a", "restartCount": 2, "containerID": "x"}]});
    pruned.pod.status = serde_json::from_value(reported).ok();
    check(pruned, "start a#3");
    let mut changed = case(with_policy("Always")).with(vec![exited("a", 0, 0, 99)]);
    changed.sync_state.record_start(
        &ContainerStart { name: "a".into(), restart_count: 1, crashed_at: Some(at(99)), round: None },
        at(99),
    );
    changed.sync_state.record_failure("a", Reason::new("ErrImagePull", ""), at(99));
    check(changed, "a: ImagePullBackOff");
}

#[test]
fn an_init_container_that_may_still_run_is_not_started_twice() {
    check(case(with_init()).with(vec![container("i1", 0, State::Unknown)]), "kill i1-0");
    check(case(with_init()).with(vec![running("a", 0), container("s", 0, State::Unknown)]), "kill s-0");
}

#[test]
fn a_completed_container_does_not_rerun_after_it_is_pruned() {
    let pruned = |policy: &str, state: Value| {
        let mut pruned = case(with_policy(policy));
        let reported = json!({"containerStatuses": [{"name": "a", "containerID": "x", "state": state}]});
        pruned.pod.status = serde_json::from_value(reported).ok();
        pruned
    };
    check(pruned("Never", json!({"running": {}})), "stop sb");
    check(pruned("OnFailure", json!({"running": {}})), "start a#1");
    check(pruned("OnFailure", json!({"terminated": {"exitCode": 0}})), "stop sb");
}

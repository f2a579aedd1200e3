use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;
use crate::plan::plan_pod_actions;
use crate::runtime::PodRuntime;
use crate::sync_state::SyncState;
use crate::testing::{at, exited, pod_of, running, sandbox};

struct Case {
    spec: Value,
    containers: Vec<Container>,
    sync_state: SyncState,
    stage: PodLifecycle,
    sandbox_ready: bool,
}

fn case(spec: Value, containers: Vec<Container>) -> Case {
    Case { spec, containers, sync_state: SyncState::default(), stage: PodLifecycle::Run, sandbox_ready: true }
}

impl Case {
    fn status(&self) -> PodStatus {
        self.status_after(None)
    }

    fn status_after(&self, old: Option<PodStatus>) -> PodStatus {
        self.status_on("containerd", old)
    }

    fn status_on(&self, runtime_name: &str, old: Option<PodStatus>) -> PodStatus {
        let pod = Pod { status: old, ..pod_of(self.spec.clone()) };
        let runtime =
            PodRuntime { sandboxes: vec![sandbox("sb", self.sandbox_ready)], containers: self.containers.clone() };
        let probes = BTreeMap::new();
        let input = PlanInput {
            pod: &pod,
            stage: &self.stage,
            runtime: &runtime,
            sync_state: &self.sync_state,
            probes: &probes,
            now: at(100),
        };
        status(&input, &plan_pod_actions(&input), &["192.168.0.1".to_owned()], runtime_name)
    }
}

/// `phase; name=state...; false conditions`, init containers first.
fn words(status: &PodStatus) -> String {
    let lists = [&status.init_container_statuses, &status.container_statuses];
    let states = lists.into_iter().flatten().flatten().map(|s| {
        let state = s.state.clone().unwrap_or_default();
        let word = match (state.running, state.waiting, state.terminated) {
            (Some(_), ..) => "Running".to_owned(),
            (_, Some(waiting), _) => waiting.reason.unwrap_or_default(),
            (.., Some(ended)) => format!("exit {}", ended.exit_code),
            _ => "none".into(),
        };
        let last = s.last_state.as_ref().and_then(|l| l.terminated.as_ref());
        format!("{}={word}{}", s.name, last.map_or(String::new(), |t| format!("<{}", t.exit_code)))
    });
    let unmet = status.conditions.iter().flatten().filter(|c| c.status != "True").map(|c| c.type_.as_str());
    let phase = status.phase.as_deref().unwrap_or_default();
    format!("{phase}; {}; {}", states.collect::<Vec<_>>().join(" "), unmet.collect::<Vec<_>>().join(" "))
}

fn one(policy: &str) -> Value {
    json!({"restartPolicy": policy, "containers": [{"name": "a", "image": "i"}]})
}

#[test]
fn phases_states_and_conditions() {
    let check = |case: Case, expected: &str| assert_eq!(words(&case.status()), expected);
    check(case(one("Always"), vec![]), "Pending; a=ContainerCreating; Ready ContainersReady");
    check(case(one("Always"), vec![running("a", 0)]), "Running; a=Running; ");
    check(case(one("Always"), vec![running("a", 1), exited("a", 0, 3, 50)]), "Running; a=Running<3; ");
    check(case(one("Never"), vec![exited("a", 0, 0, 50)]), "Succeeded; a=exit 0; Ready ContainersReady");
    check(case(one("Never"), vec![exited("a", 0, 2, 50)]), "Failed; a=exit 2; Ready ContainersReady");
    check(case(one("OnFailure"), vec![exited("a", 0, 2, 50)]), "Running; a=exit 2; Ready ContainersReady");
    let mut crashing = case(one("Always"), vec![exited("a", 1, 1, 95), exited("a", 0, 1, 40)]);
    crashing.sync_state.crash_backoff.increase("a", at(80), at(90));
    check(crashing, "Running; a=CrashLoopBackOff<1; Ready ContainersReady");
    let mut finished_pre_stop = case(one("Always"), vec![running("a", 1), exited("a", 0, 3, 50)]);
    finished_pre_stop.sync_state.starting.insert("a".into());
    check(finished_pre_stop, "Running; a=ContainerCreating<3; Ready ContainersReady");
    let mut unpullable = case(one("Always"), vec![]);
    unpullable.sync_state.failures.insert("a".into(), Reason::new("ErrImagePull", "x"));
    check(unpullable, "Pending; a=ErrImagePull; Ready ContainersReady");
}

#[test]
fn init_containers() {
    let spec = json!({
        "initContainers": [{"name": "i", "image": "i"}, {"name": "s", "image": "i", "restartPolicy": "Always"}],
        "containers": [{"name": "a", "image": "i"}]});
    let check = |containers: Vec<Container>, expected: &str| {
        assert_eq!(words(&case(spec.clone(), containers).status()), expected);
    };
    check(vec![], "Pending; i=PodInitializing s=PodInitializing a=PodInitializing; Initialized Ready ContainersReady");
    let begin = "Pending; i=Running s=PodInitializing a=PodInitializing; Initialized Ready ContainersReady";
    check(vec![running("i", 0)], begin);
    let middle = "Pending; i=exit 0 s=Running a=PodInitializing; Ready ContainersReady";
    check(vec![running("s", 0), exited("i", 0, 0, 9)], middle);
    check(vec![running("a", 0), running("s", 0), exited("i", 0, 0, 9)], "Running; i=exit 0 s=Running a=Running; ");
}

#[test]
fn a_pod_is_pending_while_its_init_containers_run_again() {
    let spec = json!({
        "initContainers": [{"name": "s", "image": "i", "restartPolicy": "Always"}, {"name": "i", "image": "i"}],
        "containers": [{"name": "a", "image": "i"}]});
    let old = case(spec.clone(), vec![running("a", 0), exited("i", 0, 0, 9), running("s", 0)]).status();
    let check = |new: Vec<Container>, expected: &str| {
        let before_reboot = [exited("a", 0, 255, 50), exited("i", 0, 0, 9), exited("s", 0, 255, 50)];
        let before_reboot = before_reboot.map(|it| Container { sandbox_id: "old".into(), ..it });
        let all = new.into_iter().chain(before_reboot).collect();
        assert_eq!(words(&case(spec.clone(), all).status_after(Some(old.clone()))), expected);
    };
    check(vec![running("s", 1)], "Pending; s=Running<255 i=exit 0 a=exit 255; Ready ContainersReady");
    let begun = vec![running("i", 1), running("s", 1)];
    check(begun, "Pending; s=Running<255 i=Running<0 a=exit 255; Ready ContainersReady");
    let done = vec![exited("i", 1, 0, 60), running("s", 1)];
    check(done, "Running; s=Running<255 i=exit 0<0 a=exit 255; Ready ContainersReady");
    let sidecar_crashed = vec![running("a", 1), exited("i", 1, 0, 60), exited("s", 1, 1, 70)];
    check(sidecar_crashed, "Running; s=exit 1<255 i=exit 0<0 a=Running<255; Ready ContainersReady");
}

#[test]
fn an_init_container_that_begins_again_has_not_failed() {
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [88]}}]);
    let sidecar = json!({"name": "s", "image": "i", "restartPolicy": "Always", "restartPolicyRules": rules});
    let mut spec = one("Never");
    spec["initContainers"] = json!([sidecar, {"name": "i", "image": "i"}]);
    let anew = |name| Container { created_at: at(20), ..running(name, 1) };
    let status = case(spec, vec![anew("i"), anew("s"), exited("i", 0, 137, 11), exited("s", 0, 88, 10)]).status();
    let expected = "Pending; s=Running<88 i=Running<137 a=PodInitializing; Initialized Ready ContainersReady";
    assert_eq!(words(&status), format!("{expected} AllContainersRestarting"));
}

#[test]
fn readiness_waits_for_its_probe() {
    let mut spec = one("Always");
    spec["containers"][0]["readinessProbe"] = json!({"tcpSocket": {"port": 1}});
    let status = case(spec, vec![running("a", 0)]).status();
    assert_eq!(words(&status), "Running; a=Running; Ready ContainersReady");
    let ready = status.conditions.iter().flatten().find(|c| c.type_ == "Ready").expect("a Ready condition");
    assert_eq!(ready.reason.as_deref(), Some("ContainersNotReady"));
    assert_eq!(ready.message.as_deref(), Some("containers with unready status: [a]"));
}

#[test]
fn a_pod_past_its_deadline_has_failed_once_it_is_down() {
    let mut late = case(one("Always"), vec![exited("a", 0, 137, 99)]);
    late.stage = PodLifecycle::Terminate { grace_seconds: 1, failed: Some(Reason::new("DeadlineExceeded", "late")) };
    // The pod does not fail while its sandbox is still up.
    let status = late.status();
    assert_eq!((status.phase.as_deref(), status.reason.as_deref()), (Some("Running"), None));
    late.sandbox_ready = false;
    late.sync_state.stopped.insert("sb".into());
    let status = late.status();
    assert_eq!((status.phase.as_deref(), status.reason.as_deref()), (Some("Failed"), Some("DeadlineExceeded")));
}

#[test]
fn the_exit_code_decides_the_phase_at_node_shutdown_but_not_at_eviction() {
    for policy in ["Never", "OnFailure", "Always"] {
        for (reason, code, phase) in
            [("Terminated", 0, "Succeeded"), ("Terminated", 143, "Failed"), ("Evicted", 0, "Failed")]
        {
            let mut stopped = case(one(policy), vec![exited("a", 0, code, 99)]);
            stopped.stage = PodLifecycle::Terminate { grace_seconds: 1, failed: Some(Reason::new(reason, "")) };
            (stopped.sandbox_ready, stopped.sync_state.stopped) = (false, ["sb".into()].into());
            let status = stopped.status();
            assert_eq!(status.phase.as_deref(), Some(phase), "{policy} {reason} {code}");
            assert_eq!(status.reason.as_deref(), (phase == "Failed").then_some(reason));
        }
    }
}

#[test]
fn addresses_and_ids() {
    let status = case(one("Always"), vec![running("a", 0)]).status();
    assert_eq!(status.pod_ip.as_deref(), Some("10.0.0.2"));
    assert_eq!(status.host_ip.as_deref(), Some("192.168.0.1"));
    let container = &status.container_statuses.expect("one status")[0];
    assert_eq!(container.container_id.as_deref(), Some("containerd://a-0"));
    assert!(container.ready && container.started == Some(true));
}

/// A container of another kubelet is not resized, so its status must not report the spec's resources.
#[test]
fn resources_are_reported_only_when_known() {
    let resources = |container: Container| {
        let statuses = case(one("Always"), vec![container]).status().container_statuses;
        statuses.expect("one status").remove(0).resources
    };
    assert_eq!(resources(running("a", 0)), None);
    let known = Some(k8s_openapi::api::core::v1::ResourceRequirements::default());
    assert_eq!(resources(Container { resources: known.clone(), ..running("a", 0) }), known);
}

#[test]
fn one_address_of_each_family_is_reported() {
    let ips = ["10.0.0.1", "10.0.0.2", "fd00::1", "fd00::2"].map(str::to_owned);
    assert_eq!(one_per_family(&ips), ["10.0.0.1", "fd00::1"]);
    assert!(one_per_family(&[]).is_empty());
}

#[test]
fn a_rerun_init_container_is_reported_only_if_the_api_accepts_it() {
    let reported = |policy: &str| {
        let mut spec = one(policy);
        spec["initContainers"] = json!([{"name": "i", "image": "i"}]);
        let old = case(spec.clone(), vec![exited("i", 0, 0, 50)]).status();
        let again = case(spec.clone(), vec![running("i", 1)]).status().init_container_statuses.expect("one").remove(0);
        final_init_status(&pod_of(spec), &again, &old).unwrap_or(&again).restart_count
    };
    assert_eq!((reported("Always"), reported("OnFailure")), (1, 0));
}

#[test]
fn a_pod_is_not_terminal_while_a_container_runs_or_will_restart() {
    let phase = |case: &Case| case.status().phase.unwrap_or_default();
    let mut spec = one("OnFailure");
    spec["initContainers"] = json!([{"name": "s", "image": "i", "restartPolicy": "Always"}]);
    let mut done = case(spec, vec![exited("a", 0, 0, 50), running("s", 0)]);
    assert_eq!(phase(&done), "Running");
    done.containers[1] = exited("s", 0, 0, 60);
    assert_eq!(phase(&done), "Succeeded");
    done.sync_state.restarting.insert("a-0".into());
    assert_eq!(phase(&done), "Running");
}

#[test]
fn a_pending_restart_survives_a_kubelet_restart() {
    let mut killed = case(one("OnFailure"), vec![exited("a", 0, 0, 50)]);
    killed.sync_state.restarting.insert("a-0".into());
    let reported = killed.status();
    killed.sync_state = SyncState::default();
    let phases = [Some(reported), None].map(|old| killed.status_after(old).phase.unwrap_or_default());
    assert_eq!(phases, ["Running", "Succeeded"]);
}

fn ruled(name: &str, policy: &str, action: &str) -> Value {
    let rules = json!([{"action": action, "exitCodes": {"operator": "NotIn", "values": [0, 137]}}]);
    json!({"name": name, "image": "i", "restartPolicy": policy, "restartPolicyRules": rules})
}

#[test]
fn a_pending_restart_survives_the_removal_of_the_instance() {
    let mut crashing = case(json!({"containers": [ruled("a", "Never", "Restart")]}), vec![exited("a", 1, 42, 95)]);
    crashing.sync_state.crash_backoff.increase("a", at(80), at(90));
    let reported = crashing.status();
    crashing.containers.clear();
    assert_eq!(crashing.status_after(Some(reported.clone())), reported);
    assert_eq!(words(&reported), "Running; a=CrashLoopBackOff<42; Ready ContainersReady");
}

#[test]
fn whole_seconds_do_not_put_a_removed_container_before_its_round() {
    let mut spec = json!({"restartPolicy": "Never", "containers": [ruled("a", "Never", "RestartAllContainers")]});
    spec["initContainers"] = json!([{"name": "i", "image": "i"}]);
    let within = |millis| at(1) + jiff::SignedDuration::from_millis(millis);
    let anew = |one| Container { created_at: within(600), round: Some(within(300)), ..one };
    let mut second = case(spec, vec![anew(running("a", 1)), anew(exited("i", 1, 0, 2))]);
    let reported = second.status();
    second.sync_state.record_instances(
        &Pod::default(),
        &PodRuntime { containers: second.containers.clone(), sandboxes: vec![] },
        at(99),
    );
    second.containers.pop();
    assert_eq!(words(&second.status_after(Some(reported.clone()))), words(&reported));
}

#[test]
fn an_exit_without_a_checkpoint_is_known_from_the_status() {
    let mut done = case(one("OnFailure"), vec![exited("a", 0, 0, 50)]);
    let pod = Pod { status: Some(done.status()), ..Pod::default() };
    done.sync_state.last_instances.insert("a".into(), running("a", 0));
    let news = done.sync_state.record_instances(&pod, &PodRuntime::default(), at(99));
    assert_eq!(news, done.containers);
}

#[test]
fn an_expanded_program_name_is_not_checkpointed() {
    let pod = pod_of(json!({"containers": [{"name": "a", "image": "i", "command": ["$(KEY)"]}]}));
    let mut failed = exited("a", 0, 128, 50);
    let State::Exited(exit) = &mut failed.state else { unreachable!() };
    (exit.reason, exit.message) = ("StartError".into(), r#"exec: "sesame": permission denied"#.into());
    let runtime = PodRuntime { containers: vec![failed], sandboxes: vec![] };
    let mut sync_state = SyncState::default();
    let news = sync_state.record_instances(&pod, &runtime, at(99));
    assert_eq!(news[0].exit().map(|exit| exit.message.as_str()), Some(r#"exec: "$(KEY)": permission denied"#));
    assert_eq!(sync_state.record_instances(&pod, &runtime, at(100)), [], "once is enough");
}

#[test]
fn after_a_reboot_the_order_of_ends_does_not_count() {
    let mut spec = one("Never");
    spec["initContainers"] = json!([ruled("s", "Always", "RestartAllContainers")]);
    let found = |name, second| {
        let mut dead = exited(name, 0, 255, second);
        dead.state = State::Exited(Exit { reason: "Unknown".into(), ..dead.exit().expect("ended").clone() });
        dead
    };
    for (main, sidecar) in [(50, 51), (51, 50)] {
        let rebooted = Case { sandbox_ready: false, ..case(spec.clone(), vec![found("a", main), found("s", sidecar)]) };
        assert!(words(&rebooted.status()).contains("a=RestartingAllContainers"), "{main} {sidecar}");
    }
}

#[test]
fn an_init_container_has_its_own_policy_after_a_reboot() {
    for (policy, phase) in [("OnFailure", "Pending"), ("Never", "Failed")] {
        let mut spec = one("Never");
        spec["initContainers"] = json!([{"name": "i", "image": "i", "restartPolicy": policy}]);
        let mut rebooted = Case { sandbox_ready: false, ..case(spec, vec![exited("i", 0, 255, 50)]) };
        rebooted.sync_state.stopped.insert("sb".into());
        assert_eq!(rebooted.status().phase.as_deref(), Some(phase));
    }
}

#[test]
fn containers_share_the_termination_message_limit() {
    let mut talker = exited("a", 0, 1, 50);
    let State::Exited(exit) = &mut talker.state else { panic!("it has exited") };
    exit.message = "ä".repeat(2048);
    let containers = ["a", "b", "c", "d", "e"].map(|name| json!({"name": name, "image": "i"}));
    let status = case(json!({"restartPolicy": "Never", "containers": containers}), vec![talker]).status();
    let status = serde_json::to_value(status).expect("plain data");
    assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["message"], "ä".repeat(1228));
}

#[test]
fn a_new_image_restarts_a_container_with_policy_never() {
    let mut replaced = case(one("Never"), vec![exited("a", 0, 143, 50)]);
    assert_eq!(replaced.status().phase.as_deref(), Some("Failed"));
    replaced.sync_state.restarting.insert(replaced.containers[0].id.clone());
    let status = serde_json::to_value(replaced.status()).expect("plain data");
    assert_eq!(status["phase"], "Running");
    assert!(status["containerStatuses"][0]["state"]["waiting"].is_object(), "{status}");
}

#[test]
fn statuses_are_sorted_and_none_waits_in_a_terminated_pod() {
    let mut late = case(json!({"containers": [{"name": "z"}, {"name": "a"}]}), vec![]);
    late.stage = PodLifecycle::Terminate { grace_seconds: 1, failed: Some(Reason::new("DeadlineExceeded", "")) };
    (late.sandbox_ready, late.sync_state.stopped) = (false, ["sb".into()].into());
    assert!(words(&late.status()).starts_with("Failed; a=exit 137 z=exit 137;"), "{}", words(&late.status()));
}

#[test]
fn a_termination_message_outlives_its_file() {
    let mut talker = exited("a", 0, 0, 50);
    let State::Exited(exit) = &mut talker.state else { panic!("it has exited") };
    exit.message = "bye".into();
    let reported = case(one("Never"), vec![talker]).status();
    let again = case(one("Never"), vec![exited("a", 0, 0, 50)]).status_after(Some(reported.clone()));
    assert_eq!(again.container_statuses, reported.container_statuses);
}

#[test]
fn a_pod_does_not_fail_between_container_creation_and_start() {
    let made = crate::testing::container("a", 1, State::Created);
    assert_eq!(case(one("Never"), vec![made, exited("a", 0, 143, 50)]).status().phase.as_deref(), Some("Running"));
}

#[test]
fn a_resize_that_fails_says_why() {
    let sync_state = SyncState { resize_failure: Some("in use".into()), ..SyncState::default() };
    let reported = conditions::resize_conditions(&Pod::default(), &sync_state, true, at(0)).remove(0);
    assert_eq!((reported.reason.as_deref(), reported.message.as_deref()), (Some("Error"), Some("in use")));
}

#[test]
fn the_user_is_the_runtimes() {
    let instance = Container { user: Some(Default::default()), ..running("a", 0) };
    let status = case(json!({"containers": [{"name": "a", "image": "i"}]}), vec![instance]).status();
    assert!(status.container_statuses.expect("one")[0].user.is_some());
}

#[test]
fn a_pod_that_can_never_start_the_rest_of_its_containers_has_failed() {
    let (a, b) = (json!({"name": "a", "image": "i"}), json!({"name": "b", "image": "i"}));
    for (policy, phase, reason) in [("Never", "Failed", Some("SandboxLost")), ("OnFailure", "Pending", None)] {
        let beside = json!({"restartPolicy": policy, "containers": [a, b]});
        let after = json!({"restartPolicy": policy, "initContainers": [a], "containers": [b]});
        for spec in [beside, after] {
            let mut lost = Case { sandbox_ready: false, ..case(spec, vec![exited("a", 0, 0, 50)]) };
            lost.sync_state.stopped.insert("sb".into());
            let status = lost.status();
            assert_eq!((status.phase.as_deref(), status.reason.as_deref()), (Some(phase), reason));
        }
    }
}

#[test]
fn a_resize_is_in_progress_until_the_container_has_restarted() {
    let policy = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
    let cpu = |amount: &str| json!({"requests": {"cpu": amount}});
    let spec = json!({"containers": [{"name": "c", "image": "i", "resources": cpu("2"), "resizePolicy": policy}]});
    for (instance, has, expected) in
        [(running("c", 0), "1", true), (exited("c", 0, 137, 99), "1", true), (running("c", 1), "2", false)]
    {
        let mut case =
            case(spec.clone(), vec![Container { resources: serde_json::from_value(cpu(has)).ok(), ..instance }]);
        case.sync_state.restarting.insert("c-0".into());
        let in_progress = case.status().conditions.iter().flatten().any(|it| it.type_ == "PodResizeInProgress");
        assert_eq!(in_progress, expected, "{:?}", case.containers);
    }
}

#[test]
fn a_restart_is_reported_only_once_the_new_instance_has_started() {
    let old = case(one("Always"), vec![exited("a", 0, 3, 50)]).status();
    for new in [crate::testing::container("a", 1, State::Created), running("a", 1)] {
        let mut restarting = case(one("Always"), vec![new, exited("a", 0, 3, 50)]);
        restarting.sync_state.starting.insert("a".into());
        assert_eq!(restarting.status_after(Some(old.clone())).container_statuses, old.container_statuses);
    }
    let started = case(one("Always"), vec![running("a", 1), exited("a", 0, 3, 50)]).status_after(Some(old));
    assert_eq!(words(&started), "Running; a=Running<3; ");
}

#[test]
fn allocated_resources_sum_the_requests_of_a_pod_without_pod_level_resources() {
    let requests = json!({"cpu": "2m", "memory": "1Mi", "example.com/device": "1"});
    let container = |name| json!({"name": name, "image": "i", "resources": {"requests": requests}});
    let status = case(json!({"containers": [container("a"), container("b")]}), vec![]).status();
    assert_eq!(json!(status.allocated_resources), json!({"cpu": "4m", "memory": "2Mi", "example.com/device": "2"}));
    assert_eq!(case(one("Always"), vec![]).status().allocated_resources, None);
}

#[test]
fn container_ids_take_the_runtime_name_without_losing_readiness() {
    let containers = vec![running("a", 1), exited("a", 0, 3, 50)];
    let old = case(one("Always"), containers.clone()).status();
    let mut probed = one("Always");
    probed["containers"][0]["readinessProbe"] = json!({"exec": {"command": ["true"]}});
    let new = case(probed, containers).status_on("cri-o", Some(old.clone()));
    let container = &json!(new)["containerStatuses"][0];
    assert_eq!(container["containerID"], "cri-o://a-1");
    assert_eq!(container["lastState"]["terminated"]["containerID"], "cri-o://a-0");
    assert_eq!(container["ready"], true);
    assert!(crate::transitions::terminations(&old, &new).is_empty());
}

#[test]
fn a_restart_that_a_termination_overtakes_does_not_undo_a_final_state() {
    let terminating = |containers| Case {
        stage: PodLifecycle::Terminate { grace_seconds: 1, failed: None },
        ..case(one("OnFailure"), containers)
    };
    let old = terminating(vec![exited("a", 0, 0, 50)]).status();
    let created = crate::testing::container("a", 1, State::Created);
    let new = terminating(vec![created, exited("a", 0, 0, 50)]).status_after(Some(old.clone()));
    assert_eq!(new.container_statuses, old.container_statuses);
}

//! Values that are unused or only passed on are not charged.

use super::*;

fn holds(defined: impl Iterator<Item = String> + Send + 'static, text: &str) -> Result<bool, String> {
    let text = text.to_owned();
    let run = move || {
        let (mut variables, compile) = (variables(), |text: &str| Expression::compile(text, ALL).expect(text));
        defined.enumerate().for_each(|(at, text)| variables.define(&format!("v{at}"), &compile(&text)));
        compile(&text).evaluate_bool(&variables).map_err(|error| error.cause)
    };
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run).expect("a thread").join().expect("an end")
}

#[test]
fn a_variable_is_evaluated_when_needed_and_once() {
    let costly = || (0..20).map(|_| "lists.range(100000000) == []".to_owned());
    assert_eq!(holds(costly(), "lists.range(20).all(i, variables.v19 || true)"), Ok(true));
}

#[test]
fn variables_do_not_exhaust_the_stack() {
    let deep = (0..60).map(|at| format!("variables.v{at}{}", "+1".repeat(240)));
    assert_eq!(holds(["0".to_owned()].into_iter().chain(deep), "variables.v60 == 14400"), Ok(true));
    let circle = ["variables.v1", "variables.v0"].map(str::to_owned).into_iter();
    assert!(holds(circle, "variables.v1").is_err_and(|cause| cause.ends_with("no such key: v1")));
}

#[test]
fn a_literal_does_not_pay_for_what_it_holds() {
    check("cel.bind(l, lists.range(5000), l.all(i, size([l]) == size({1: l})))", Ok(true));
    let wrap = format!(".map(v, {}v{})", "[".repeat(20), "]".repeat(20));
    assert_eq!(holds([].into_iter(), &format!("[1]{}.size() == 1", wrap.repeat(30))), Err(budget::EXCEEDED.to_owned()));
}

//! Runtime cost in upstream's units.

use super::*;

fn run(text: &str, variables: &Variables) -> Result<bool, String> {
    let scope = Scope { rule: text.contains("self"), ..Scope::default() };
    Expression::compile(text, scope).expect(text).evaluate_bool(variables).map_err(|error| error.cause)
}

fn bound(value: &Json) -> Variables {
    let mut variables = Variables::default();
    variables.bind("self", value);
    variables.bind("object", value);
    variables
}

#[test]
fn expressions_cost_what_they_cost_upstream() {
    let value = json!({"list": [1, 2, 3], "map": {"a": 1, "b": 2}, "text": "é".repeat(25)});
    for (text, expected) in [
        ("has(self.map.a)", 2),
        ("self.list[0] in self.list", 8),
        ("object.list[0] in object.list", 6),
        ("!(self.text in ['a', 'b'])", 3),
        ("self.list != [self.map.a]", 16),
        ("self.text == self.text", 7),
        ("self.text.matches('^é+$|x')", 8),
        ("type(self.text) == string ? self.map.a == int('1') : false", 8),
        ("self.list.all(n, n > 0)", 18),
        ("self.list.all(i, n, n > 0)", 18),
        ("self.list.exists_one(n, n == 2)", 12),
        ("self.map.all(key, self.map[key] > 0)", 17),
        ("self.map.all(key, n, n > 0)", 13),
        ("self.map.transformMap(key, n, n * 2).size() > 0", 15),
        ("self.list.filter(n, n > 2).size() > 0", 24),
        ("sets.contains(self.list, self.list)", 14),
    ] {
        let variables = bound(&value);
        assert_eq!((run(text, &variables), variables.cost.get()), (Ok(true), expected), "{text}");
    }
}

#[test]
fn an_expression_may_cost_one_million() {
    let pairs = |length: usize| run("self.all(x, self.all(y, x == y)) || true", &bound(&json!(vec![7; length])));
    assert_eq!([pairs(407), pairs(408)], [Ok(true), Err(budget::EXCEEDED.to_owned())]);
}

#[test]
fn authorization_checks_use_up_the_limit_and_the_budgets() {
    let mut variables = Variables::default();
    variables.bind_authorizer(
        Arc::new(|_: &Check| Decision { allowed: true, reason: String::new(), error: None }),
        Check::default(),
    );
    let checks = |count| run(&vec!["authorizer.path('/').check('get').allowed()"; count].join(" && "), &variables);
    assert_eq!([checks(2), checks(3)], [Ok(true), Err(budget::EXCEEDED.to_owned())]);
    for (budget, affordable) in [(MATCH_CONDITIONS_COST_BUDGET, 7), (COST_BUDGET, 28)] {
        variables.with_cost_budget(budget);
        (0..affordable).for_each(|_| assert_eq!(checks(1), Ok(true)));
        assert_eq!(checks(1), Err(budget::EXHAUSTED.to_owned()));
    }
}

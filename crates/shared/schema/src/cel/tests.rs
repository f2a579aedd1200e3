use serde_json::json;

use super::*;

mod cost;
mod library;
mod sharing;

const ALL: Scope = Scope {
    params: true,
    variables: true,
    makes_objects: true,
    device: false,
    rule: false,
    message: false,
    only: None,
};

fn variables() -> Variables {
    let mut variables = Variables::default();
    let object = json!({"metadata": {"name": "a", "labels": {"x-y/z": "1"}}, "spec": {"replicas": 3, "list": [1, 2]}});
    variables.bind("object", &object);
    variables.bind("oldObject", &Json::Null);
    variables
}

fn check(text: &str, expected: Result<bool, &str>) {
    let answer = Expression::compile(text, ALL).expect(text).evaluate_bool(&variables());
    assert_eq!(answer.map_err(|error| error.cause), expected.map_err(str::to_owned), "{text}");
}

#[test]
fn conditions() {
    check("object.spec.replicas > 1 && object.metadata.name == 'a'", Ok(true));
    check("has(object.spec.replicas) && !has(object.spec.other)", Ok(true));
    check("object.metadata.labels['x-y/z'] == '1'", Ok(true));
    check("object.spec.list.all(i, i < 3) && !object.spec.list.exists(i, i > object.spec.replicas)", Ok(true));
    check("sets.contains(object.spec.list, [2]) && 'ab'.startsWith('a') && size('ab') == 2", Ok(true));
    check("oldObject == null || oldObject.spec == object.spec", Ok(true));
    check("object.?spec.?other.orValue(7) == 7", Ok(true));
    check("[1, 2].sum() == 3 && [1u].sum() == 1u", Ok(true));
    let overflows =
        Expression::compile("[9223372036854775807, 1].sum() < 0", ALL).expect("known").evaluate_bool(&variables());
    assert!(overflows.as_ref().is_err_and(|error| error.cause.to_lowercase().contains("overflow")), "{overflows:?}");
    check("quantity('1Gi').isGreaterThan(quantity('1Mi'))", Ok(true));
}

#[test]
fn the_standard_library() {
    check("size('über') == 4 && 'é'.size() == 1 && b'é'.size() == 2", Ok(true));
    check("type(1) == int && type('a') != int && type([]) == list && type(type(1)) == type", Ok(true));
    check("type(duration('1s')) == google.protobuf.Duration", Ok(true));
    check("dyn(object).metadata.name == 'a' && bool('true') && !bool('f')", Ok(true));
    check("timestamp('2020-02-03T04:05:06Z').getHours() == 4", Ok(true));
    check("timestamp(0).getHours('1193047:00') == 0", Err("unknown time zone 1193047:00"));
    check("timestamp('2020-02-03T04:05:06Z').getHours('America/New_York') == 23", Ok(true));
    check("timestamp('2020-02-03T04:05:06Z').getDate('-05:00') == 2", Ok(true));
    check("timestamp('2020-02-03T06:05:06+02:00').getDayOfWeek() == 1", Ok(true));
    check("string(timestamp('2020-02-03T04:05:06Z')) == '2020-02-03T04:05:06Z'", Ok(true));
    check(
        "int(timestamp('1970-01-01T00:01:00Z')) == 60 && timestamp(60) == timestamp('1970-01-01T00:01:00Z')",
        Ok(true),
    );
    check("string(duration('90m')) == '5400s' && duration('90m').getHours() == 1", Ok(true));
    check("'a1'.matches('^\\\\w+$') && !'é'.matches('^\\\\w+$')", Ok(true));
    check("string(1) == '1' && string(ip('10.0.0.1')) == '10.0.0.1'", Ok(true));
}

#[test]
fn a_failed_conversion_names_both_types() {
    for to in ["int", "uint", "double", "bool"] {
        check(&format!("{to}('abc')"), Err(format!("type conversion error from 'string' to '{to}'").as_str()));
    }
    check("timestamp('abc')", Err("type conversion error from 'string' to 'google.protobuf.Timestamp'"));
    check("int('-1') == -1 && uint('1') == 1u && double('1.5') == 1.5", Ok(true));
}

#[test]
fn macros_with_two_variables() {
    check("{'a': 1, 'b': 2}.all(k, v, k != '' && v > 0) && !{'a': 1}.all(k, v, v > 1)", Ok(true));
    check("[5, 6].exists(i, v, i == 1 && v == 6) && [5, 6].existsOne(i, v, v > 5)", Ok(true));
    check("[5, 6].transformList(i, v, i > 0, v + i) == [7]", Ok(true));
    check("object.metadata.labels.all(k, v, v == '1')", Ok(true));
    check("[5].all(i, v, [7, 8].all(i, v == 5) && [9].all(i, v, v == 9))", Ok(true));
    check("{'a': 1, 'b': 2}.transformMap(k, v, v > 1, v * 2) == {'b': 4}", Ok(true));
    check("['a', 'b'].transformMapEntry(i, v, {v: i}) == {'a': 0, 'b': 1}", Ok(true));
    check("['a', 'a'].transformMapEntry(i, v, {v: i}) == {}", Err("insert failed: key a already exists"));
}

#[test]
fn macros_of_lists_and_optionals() {
    check("['ccc', 'a', 'bb'].sortBy(s, -size(s)) == ['ccc', 'bb', 'a'] && [].sortBy(s, s) == []", Ok(true));
    check("[1, 'a'].sortBy(s, s) == []", Err("list elements must be comparable"));
    check("object.spec.?replicas.optMap(n, n + 1).value() == 4", Ok(true));
    check("object.spec.?other.optMap(n, n + 1).hasValue()", Ok(false));
    check("[object.spec.?replicas, object.?a].unwrapOpt() == [3] && optional.unwrap([object.?a]) == []", Ok(true));
    check("object.?spec.optFlatMap(s, s.?replicas).value() == 3", Ok(true));
}

#[test]
fn variables_and_fields_of_any_name() {
    check("['::1'].all(ip, ip.isCanonical(ip) && ip.size() == 3) && type(ip('::1')) == net.IP", Ok(true));
    check("object.metadata.labels.?x__dash__y__slash__z.hasValue()", Ok(false));
    assert_eq!(unescaped("x__dash__dot__dash__y___dot__z"), "x-dot-y_.z");
    Expression::compile("self.all(request, request != '')", Scope { rule: true, ..Scope::default() }).expect("bound");
}

#[test]
fn macros_count_as_deep_as_they_are_evaluated() {
    let all = || {
        let chain = |times: usize| format!("object.?spec{}.hasValue()", ".optMap(v, v)".repeat(times));
        check(&chain(48), Ok(true));
        assert!(Expression::compile(&chain(120), ALL).is_err_and(|error| error.0.ends_with(&size::too_deep())));
    };
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(all).expect("a thread").join().expect("an end");
}

/// Regression test: a macro's receiver used to be duplicated for each use of its value.
#[test]
fn a_chain_of_macros_is_as_large_as_it_looks() {
    let chain = format!("[1]{} == [65536]", ".transformList(i, v, v + v)".repeat(16));
    let checking = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || check(&chain, Ok(true)));
    checking.expect("a thread").join().expect("it holds");
}

#[test]
fn what_has_no_answer_is_no_false() {
    check("object.spec.other > 1", Err("no such key: other"));
    check("oldObject.spec.replicas != 3", Err("no such key: spec"));
    check("object.spec.replicas > '1'", Err("no such overload"));
    check("object.spec.replicas", Err("must evaluate to bool, not to int"));
}

#[test]
fn an_evaluation_costs_no_more_than_it_may() {
    let check = |text: &str, affordable: bool| {
        let answer = Expression::compile(text, ALL).expect("an expression").evaluate_bool(&variables());
        let expected = if affordable { Ok(true) } else { Err(budget::EXCEEDED.to_owned()) };
        assert_eq!(answer.map_err(|error| error.cause), expected, "{text}");
    };
    let all = move || {
        let loops = |depth: usize| "lists.range(100).all(i, ".repeat(depth) + "i >= 0" + &")".repeat(depth);
        check(&loops(2), true);
        check(&loops(4), false);
        check(&format!("{} || true", loops(4)), false);
        let text = "'0123456789'".to_owned();
        let doubled = |times: usize| (0..times).fold(text.clone(), |text, _| format!("[{text}].map(a, a + a)[0]"));
        check(&format!("{} != ''", doubled(8)), true);
        check(&format!("{} != ''", doubled(50)), false);
        check(&format!("['{}']{}.reverse() != []", "a".repeat(20_000), ".map(v, {1: v, 2: v})".repeat(12)), false);
    };
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(all).expect("a thread").join().expect("an end");
}

#[test]
fn what_is_large_is_paid_for_before_it_is_made() {
    let doubled = |by: &str| format!("cel.bind(s, {by}, ").repeat(24) + "s" + &")".repeat(24);
    let bombs = [
        "s.replace('a', s).replace('a', s)".to_owned(),
        "s.replace('', s).split('')".to_owned(),
        "s.split('').join(s.replace('a', s))".to_owned(),
        "s.replace('a', '%.60000f').format(s.split('').map(a, 1.0))".to_owned(),
        "lists.range(100000000000)".to_owned(),
        "cel.bind(l, s.split(''), l.map(a, l.map(b, s + s)))".to_owned(),
        "cel.bind(l, s.split('').map(a, s), l.map(a, l)).flatten()".to_owned(),
        doubled("s + s"),
        doubled("[s, s]"),
        doubled("[1, 2].map(i, s)"),
    ];
    let all = move || {
        for bomb in bombs {
            check(&format!("cel.bind(s, '{}', {bomb})", "a".repeat(3000)), Err(budget::EXCEEDED));
        }
    };
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(all).expect("a thread").join().expect("an end");
    check("lists.range(50000).map(i, i).size() == 50000", Ok(true));
}

#[test]
fn evaluations_with_the_same_variables_share_a_budget() {
    let (variables, costly) = (variables(), Expression::compile("lists.range(100000000) == []", ALL).expect("known"));
    let causes: Vec<_> = (0..11).map(|_| costly.evaluate_bool(&variables).expect_err("too much").cause).collect();
    assert_eq!(causes[9..], [budget::EXCEEDED, budget::EXHAUSTED]);
}

#[test]
fn an_item_that_decides_absorbs_the_errors_of_others() {
    check("[{}, {'a': 1}].exists(m, m.a == 1) && ![{}, {'a': 1}].all(m, m.a == 2)", Ok(true));
    check("[{}, {'a': 1}].exists(i, m, m.a == 1)", Ok(true));
    check("[{}, {'a': 1}].all(m, m.a == 1)", Err("no such key: a"));
    check("[{}, {'a': 1}].exists_one(m, m.a == 1)", Err("no such key: a"));
    check("[{}, {'a': 1}].filter(m, m.a == 1) == []", Err("no such key: a"));
}

#[test]
fn as_upstream_answers() {
    for text in [
        "!!true && ! ! !false && --1 == 1 && 1--1 == 2 && 1---1 == 0 && size('!!--//') == 6 // it's",
        r#""it\'s" == "it's" && size('a\"b') == 3 && """a"b""" == 'a"b' && r'\' == '\\' && size(b'\n') == 1"#,
        "!has(oldObject.spec) && oldObject.?spec.orValue(1) == 1 && !has(object.metadata.name.x)",
        "has(object.?metadata.name) && !has(object.?none.a.b)",
        "[object].map(o, o.?spec).all(s, s.hasValue()) && cel.bind(s, object.?spec, s.hasValue())",
        "object.spec.?replicas.orValue(object.none) == 3.0 && object.?spec.or(object.none.?a) == object.?spec",
        "format.named('dns1123Label').value().validate('A').hasValue() && !format.named('x').hasValue()",
        "url('https://A:443').getHost() == 'A:443' && url('https://[::1]:443/').getPort() == '443'",
        "url('https://a').getEscapedPath() == '' && url('/a b').getEscapedPath() == '/a%20b' && !isURL(' https://a')",
        "url('/?a=1&a=%32&b').getQuery() == {'a': ['1', '2'], 'b': ['']} && !isQuantity(' 1')",
        "'a.b.'.replace('.', '', -1) == 'ab' && 'ab'.split('') == ['a', 'b'] && 'abc'.split('', 2) == ['a', 'bc']",
        r"'a.b/c'.find('[\\w-.]+') == 'a.b' && 'abc'.findAll('.', 2) == ['a', 'b']",
        "duration('1m') + timestamp(0) == timestamp(60) && duration('-1.5ms') + duration('1500µs') == duration('0')",
        "{'a__dash__b': true}.a__dash__b",
    ] {
        check(text, Ok(true));
    }
    check("duration('1h5') == null", Err("type conversion error from 'string' to 'google.protobuf.Duration'"));
}

#[test]
fn names_are_checked_when_an_expression_is_made() {
    let check = |text: &str, scope: Scope, expected: &str| {
        let error = Expression::compile(text, scope).expect_err(text).to_string();
        assert!(error.starts_with("compilation failed: ERROR: ") && error.contains(expected), "{text}: {error}");
    };
    check("... [] bad expression", ALL, "Syntax error");
    check("objct.spec", ALL, "undeclared reference to 'objct'");
    check("params.x", Scope::default(), "undeclared reference to 'params'");
    check("variables.x", Scope::default(), "undeclared reference to 'variables'");
    check("object.spec.isWhat()", ALL, "undeclared reference to 'isWhat'");
    check("nothing.contains([], [])", ALL, "undeclared reference to 'nothing'");
    check("[1].all(i, i > j)", ALL, "undeclared reference to 'j'");
    check("Object{}", Scope::default(), "undeclared reference to 'Object'");
    check("Other{}", ALL, "undeclared reference to 'Other'");
    check("Object{spec: Object.wrong{a: 1}}", ALL, "type mismatch");
}

#[test]
fn selectors_of_devices() {
    let scope = Scope { device: true, ..Scope::default() };
    let gpu = json!({"driver": "gpu.example.com", "allowMultipleAllocations": false,
        "attributes": {"gpu.example.com": {"model": "a", "cores": 8}}, "capacity": {"gpu.example.com": {}}});
    let mut variables = Variables::default();
    variables.bind("device", &gpu);
    let check = |text: &str, expected: Result<bool, &str>| {
        let answer = Expression::compile(text, scope).map_err(|error| error.to_string());
        let answer = answer.map(|expression| expression.evaluate_bool(&variables).expect(text));
        assert_eq!(answer, expected.map_err(|error| format!("compilation failed: ERROR: {error}")), "{text}");
    };
    check("device.driver == 'gpu.example.com' && !device.allowMultipleAllocations", Ok(true));
    check("device.attributes['gpu.example.com'].?model.orValue('') == 'b'", Ok(false));
    check("cel.bind(gpu, device.attributes['gpu.example.com'], gpu.model == 'a' && gpu.cores > 4)", Ok(true));
    check("device.name == 'a'", Err("undefined field 'name'"));
    check("object.spec == 1", Err("undeclared reference to 'object' (in container '')"));
    check("cel.bind(gpu, device.driver, true) && gpu == ''", Err("undeclared reference to 'gpu' (in container '')"));
}

#[test]
fn variables_are_made_of_one_another() {
    let mut variables = variables();
    let mut define = |name: &str, text: &str| {
        variables.define(name, &Expression::compile(text, ALL).expect(text));
    };
    define("replicas", "object.spec.replicas");
    define("twice", "variables.replicas * 2");
    define("broken", "object.spec.other");
    let holds = |text: &str| Expression::compile(text, ALL).expect(text).evaluate_bool(&variables);
    assert_eq!(holds("variables.twice == 6"), Ok(true), "a variable that fails harms those who name it only");
    for text in
        ["variables.broken == 1", "!has(variables.broken)", "variables.?broken.orValue(true)", "'broken' in variables"]
    {
        let error = holds(text).expect_err(text);
        assert_eq!(error.cause, "composited variable \"broken\" fails to evaluate: no such key: other");
    }
}

#[test]
fn objects_and_patches() {
    let json = |text: &str| Expression::compile(text, ALL).expect(text).evaluate_json(&variables()).expect(text);
    assert_eq!(
        json(
            r#"Object{metadata: Object.metadata{annotations: {"by": object.metadata.name}}, spec: Object.spec{n: 1}}"#
        ),
        json!({"metadata": {"annotations": {"by": "a"}}, "spec": {"n": 1}})
    );
    assert_eq!(
        json(r#"[JSONPatch{op: "add", path: "/metadata/labels/" + jsonpatch.escapeKey("a/b"), value: "c"}]"#),
        json!([{"op": "add", "path": "/metadata/labels/a~1b", "value": "c"}])
    );
}

#[test]
fn messages() {
    let message = |text: &str| Expression::compile(text, ALL).expect(text).evaluate_message(&variables());
    assert_eq!(message("' is ' + string(object.spec.replicas)").as_deref(), Some("is 3"));
    assert_eq!(message("'wants more, got ' + object.spec.replicas"), None, "a string and a number");
    assert_eq!(message("'a\\nb'"), None);
}

#[test]
fn authorization_checks() {
    let mut variables = variables();
    let decide = |check: &Check| Decision {
        allowed: check.verb == "create" && check.resource == "pods" && check.namespace == "a",
        reason: format!("{:?} {}/{}", check.service_account, check.group, check.resource),
        error: None,
    };
    let written = Check { resource: "pods".to_owned(), namespace: "a".to_owned(), ..Check::default() };
    variables.bind_authorizer(Arc::new(decide), written);
    let check = |text: &str, expected: bool| {
        assert_eq!(Expression::compile(text, ALL).expect(text).evaluate_bool(&variables), Ok(expected), "{text}");
    };
    check("authorizer.requestResource.check('create').allowed()", true);
    check("authorizer.group('').resource('pods').namespace('a').check('create').allowed()", true);
    check("authorizer.group('').resource('pods').namespace('b').check('create').allowed()", false);
    check("authorizer.requestResource.fieldSelector('a=b').labelSelector('c').check('create').allowed()", true);
    check("authorizer.path('/healthz').check('get').allowed()", false);
    check("authorizer.serviceAccount('n', 's').group('').resource('x').check('get').reason().contains('n')", true);
    for astray in ["authorizer", "authorizer.path('')", "authorizer.serviceAccount('N', 's').path('/')"] {
        let asked = Expression::compile(&format!("{astray}.check('get').allowed()"), ALL).expect("known names");
        assert!(asked.evaluate_bool(&variables).is_err(), "{astray}");
    }
}

/// A function's existence is tested by calling it without arguments, which every function must tolerate.
#[test]
fn every_function_is_found() {
    let names = "add asApproximateFloat asInteger base64.decode base64.encode charAt cidr compareTo containsCIDR \
        containsIP distinct find findAll first flatten format format.named getEscapedPath getHost \
        getHostname getPort getQuery getScheme indexOf ip ip.isCanonical isCIDR isGlobalUnicast \
        isGreaterThan isIP isInteger isLessThan isLoopback isQuantity isSemver isSorted isURL join \
        jsonpatch.escapeKey last lastIndexOf lists.range lowerAscii major masked math.abs math.greatest \
        math.least math.round max min minor patch prefixLength quantity replace reverse semver sets.contains \
        sign slice sort split string strings.quote sub substring sum trim upperAscii url validate size \
        contains startsWith endsWith matches duration timestamp int uint double bytes getFullYear \
        optional.none optional.of orValue";
    for name in names.split(' ') {
        let text = format!("{name}()");
        let text = if name.contains('.') { text } else { format!("object.{text}") };
        assert!(Expression::compile(&text, ALL).is_ok(), "{name}");
    }
}

#[test]
fn the_deepest_expression_has_room() {
    let deepest = ["1+".repeat(248) + "1 > 0", "!".repeat(250) + "true", "true && ".repeat(250) + "true"];
    let inner = (0..60).fold("1".to_owned(), |inner, _| format!("[{inner}].map(x, x)[0]"));
    let evaluate = || {
        for text in deepest.into_iter().chain([inner + " == 1"]) {
            if let Ok(expression) = Expression::compile(&text, ALL) {
                let _ = expression.evaluate_bool(&variables());
            }
        }
    };
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(evaluate).expect("a thread").join().expect("an end");
    assert!(Expression::compile(&("1+".repeat(5_000) + "1"), ALL).is_err());
}

#[test]
fn no_syntax_error_hides_depth_or_fills_the_memory() {
    let sum = "+1".repeat(49_000);
    for text in [
        format!(r"'\q 1{sum} '"),
        format!("''r'a' ''r'{sum} //'"),
        format!("&'1{sum}'"),
        format!("&'a{}'", ".a".repeat(49_000)),
        "1+&,".repeat(20_000),
        "(&)".repeat(20_000),
        "#".repeat(90_000),
    ] {
        assert!(Expression::compile(&text, ALL).is_err_and(|error| error.0.len() < 8 << 20), "{text:.20}");
    }
    check("!// twice\n!true && {'a-b': 1, 'a__dash__b': 2}.a__dash__b == 2", Ok(true));
}

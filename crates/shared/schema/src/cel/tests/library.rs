//! Functions that the library implements differently from upstream.

use super::*;

#[test]
fn printing() {
    for (call, expected) in [
        ("'%s, %s, %s'.format([duration('2m'), timestamp(0), type(1)])", "120s, 1970-01-01T00:00:00Z, int"),
        ("'%s'.format([{'b': [0.5], 'a': b'x'}])", r#"{"a":b"x", "b":[0.500000]}"#),
        ("'%X %.1f%% %e'.format([-255, -123456.78, 1500.0])", "-FF -123,456.8% 1.500000×10⁰³"),
        ("string(2500000.0) + ' ' + string(2.0)", "2.5e+06 2"),
        ("string(timestamp('2026-01-01T00:00:00+02:00'))", "2026-01-01T00:00:00+02:00"),
    ] {
        assert_eq!(Expression::compile(call, ALL).expect(call).evaluate_json(&variables()), Ok(expected.into()));
    }
    check("'%d %d'.format([1]) == ''", Err("index 1 out of range"));
}

#[test]
fn quantities_durations_and_formats() {
    check("quantity('1e100').isGreaterThan(quantity('1m')) && !quantity('1e100').isInteger()", Ok(true));
    check("quantity('1Ki').sub(24) == quantity('1k') && semver('1.0.0').isLessThan(semver('2.0.0'))", Ok(true));
    check("[duration('1s'), duration('2s')].sum() == duration('3s')", Ok(true));
    check("format.dns1123Label().validate('A').value()[0].startsWith('a lowercase RFC 1123 label')", Ok(true));
    check(
        "!format.dns1035LabelPrefix().validate('a-').hasValue() && format.byte().validate('aGk').hasValue()",
        Ok(true),
    );
    check("[duration('1s')].filter(d, false).sum() == duration('0s') && 'oar'.lastIndexOf('a', 9) == -1", Ok(true));
    check("'oar'.indexOf('a', -1) == 1", Err("index out of range: -1"));
    check("optional.ofNonZeroValue(timestamp('0001-01-01T00:00:00Z')).hasValue()", Ok(false));
    check("1 % 0 == 0", Err("modulus by zero"));
}

#[test]
fn conversions_to_numbers_versions_and_ranges() {
    check("int(duration('1s')) == 1000000000 && int(-1.5) == -1 && uint(1.5) == 1u", Ok(true));
    check("int(0.0 / 0.0) == 0", Err("integer overflow"));
    check("uint(0.0 / 0.0) == 0u", Err("unsigned integer overflow"));
    check("isCIDR('010.0.0.0/8') || isCIDR('10.0.0.0/08')", Ok(false));
    check("isCIDR('0.0.0.0/0') && cidr('fd00::/8').containsCIDR('fd00::/64')", Ok(true));
    check("semver('1.0.0+a') == semver('1.0.0+b') && semver('1.0.0+a').compareTo(semver('1.0.0')) == 0", Ok(true));
    check("semver('v01.2', true) == semver('1.2.0') && isSemver('01.2.3+b', true)", Ok(true));
    check(
        "isSemver('1.0.0+') || isSemver('v1.0.0') || isSemver('1.2.3.4', true) || isSemver('1.0-a', true)",
        Ok(false),
    );
}

#[test]
fn sums_of_nothing_odd_keys_and_whole_doubles() {
    check("[].map(x, double(x)).sum() + 0.5 == 0.5 && [].map(x, duration(x)).sum() < duration('1h')", Ok(true));
    check("dyn(1) + 0.5 == 1.5", Err("no such overload"));
    check("!(null in object.metadata.labels) && dyn(1.0) in {1: 'a'} && !(dyn(1.5) in {1: 'a'})", Ok(true));
    check("object.spec.list.contains(1) || object.metadata.contains('name')", Err("no such overload"));
    let made = Expression::compile("[2.0 * 3.0, 0.5]", ALL).expect("known").evaluate_json(&variables());
    assert_eq!(made.map(|list| list.to_string()), Ok("[6,0.5]".to_owned()));
    assert!(Expression::compile("[JSONPatch{op: 'add', vlaue: 1}]", ALL).is_err());
}

#[test]
fn rare_literals() {
    check("-0x10 == -16 && 1 - 0xA == -9 && 3u - 0x1u == 2u", Ok(true));
    check(r"b'\a\b\f\v\?\`\X41' == b'\x07\x08\x0c\x0b?`A' && '\X41' == 'A' && size(r'\X') == 2", Ok(true));
}

#[test]
fn conversions_of_bytes_and_times() {
    check("bytes(b'a') == b'a'", Ok(true));
    check(r"string(b'\xff') != ''", Err("invalid UTF-8 in bytes, cannot convert to string"));
    let refusal = "type conversion error from 'string' to 'google.protobuf.Timestamp'";
    check("timestamp('2020-01-01 00:00:00Z') > timestamp(0)", Err(refusal));
}

#[test]
fn hosts_of_urls() {
    check("isURL('https://[a.io]') || isURL('https://%61.io') || isURL('https://é@a')", Ok(false));
    check("isURL('https://u@[fe80::1%25e]:1') && isURL('https://%C3%A9.io') && isURL('https://é.io')", Ok(true));
}

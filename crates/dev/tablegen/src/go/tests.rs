use super::*;
use crate::error::Error;

const SEEDS: u64 = 300;

fn parse(text: &[u8]) -> Result<Declarations> {
    let mut declarations = Declarations::default();
    declarations.add("p", &Source::new("types.go", text)?)?;
    Ok(declarations)
}

/// A linear congruential generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.0 >> 33) as usize % limit
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

/// Returns a file that declares `T` among misleading code, and each field's type, pointer flag and `omitempty` flag.
fn random_file(rng: &mut Rng) -> (String, Vec<(&'static str, bool, bool)>) {
    let comments = ["", "// it's } \" é", "/* {\n` */", "// type T struct {"];
    let code = ["func f() { type T struct{}; _ = '}' }", "var s = `\ntype T struct {\\`", r#"const c = "\"//{\\""#];
    let types = [("A", "p.A"), ("*A", "p.A"), ("[]*m.B", "api.x.v1.B"), ("*[]A", "p.A"), ("map[string]*A", "")];
    let (open, close) = rng.pick(&[("type ", ""), ("type (\n", "\n)")]);
    let mut text = format!("{}import m \"k8s.io/api/x/v1\"\n{open}T struct {{\n", rng.pick(&["", "\u{feff}"]));
    let mut fields = Vec::new();
    for i in 0..rng.below(8) {
        let ((written, name), option) = (rng.pick(&types), rng.pick(&["", ",omitempty"]));
        let (above, beside) = (rng.pick(&comments), rng.pick(&comments));
        text += &format!("{above}\n\tF{i} {written} `json:\"f{i}{option}\" protobuf:\"bytes,{i}\"` {beside}\n");
        fields.push((name, written.starts_with('*'), !option.is_empty()));
    }
    text += &format!("}}{close}\n{}", rng.pick(&code));
    (text.replace('\n', rng.pick(&["\n", "\r\n"])), fields)
}

#[test]
fn random_structs_round_trip() {
    for seed in 0..SEEDS {
        let (text, expected) = random_file(&mut Rng(seed));
        let parsed = parse(text.as_bytes()).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let fields = &parsed.structs["p.T"];
        let found: Vec<_> = fields.iter().map(|field| (&*field.type_name, field.pointer, field.omit_empty)).collect();
        assert_eq!(found, expected, "seed {seed}");
        for (field, i) in fields.iter().zip(0..) {
            assert_eq!((&field.json, field.number), (&JsonEncoding::Named(format!("f{i}")), Some(i)), "seed {seed}");
        }
    }
}

#[test]
fn damaged_files_parse_or_fail_at_an_existing_line() {
    for seed in 0..SEEDS {
        let mut rng = Rng(seed);
        let mut bytes = random_file(&mut rng).0.into_bytes();
        let at = rng.below(bytes.len());
        bytes[at] = rng.pick(b"{}()[]\"'`/*\\\n\xff");
        for bytes in [&bytes[..], &bytes[..=at]] {
            if let Err(error) = parse(bytes) {
                let lines = 1..=bytes.split(|&byte| byte == b'\n').count();
                assert!(matches!(error, Error::Invalid { line, .. } if lines.contains(&line)), "seed {seed}: {error}");
            }
        }
    }
}

#[test]
fn cycles_and_deep_nesting_terminate() {
    assert!(parse(&[b'('; 100_000]).is_err());
    let parsed =
        parse(b"const A = A\ntype L = L\ntype T struct {\n*T\nL\n// +default=ref(A)\nF L\n}").expect("valid syntax");
    assert!(parsed.field("p.T", "absent").is_none());
    assert!(parsed.default_value(&parsed.structs["p.T"][2]).is_err());
}

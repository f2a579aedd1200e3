//! `--feature-gates`: what is alpha upstream, and off until it is asked for.
//! https://kubernetes.io/docs/reference/command-line-tools-reference/feature-gates/

use std::collections::BTreeSet;

/// The gates that are on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gates(BTreeSet<&'static str>);

impl Gates {
    /// Reads `Name=true,Other=false`. `known` are the gates that this daemon has.
    pub fn parse(text: &str, known: &[&'static str]) -> Result<Self, String> {
        let supported = || if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        let mut on = BTreeSet::new();
        for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').ok_or_else(|| format!("missing bool value for {pair}"))?;
            let gate = known.iter().find(|gate| **gate == name.trim());
            let gate =
                gate.ok_or_else(|| format!("unrecognized feature gate: {name}; supported gates: {}", supported()))?;
            match gosyntax::boolean(value.trim()) {
                Some(true) => on.insert(*gate),
                Some(false) => on.remove(gate),
                None => return Err(format!("invalid value of {pair}: use true or false")),
            };
        }
        Ok(Self(on))
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.0.contains(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_word_counts_and_strangers_are_refused() {
        let on = |text| Gates::parse(text, &["A", "B"]).map(|gates| (gates.is_on("A"), gates.is_on("B")));
        assert_eq!(on(""), Ok((false, false)));
        assert_eq!(on("A=true, B=true,A=false"), Ok((false, true)));
        assert_eq!(on("C=true"), Err("unrecognized feature gate: C; supported gates: A, B".into()));
        assert_eq!(on("A=True,B=0"), Ok((true, false)));
        assert_eq!(on("A"), Err("missing bool value for A".into()));
    }
}

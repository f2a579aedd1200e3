//! Compiles lists of rules to classic BPF, which tc runs on Ethernet frames with no privilege beyond `CAP_NET_ADMIN`.

const LOAD_WORD: u16 = 0x20;
const LOAD_HALF_WORD: u16 = 0x28;
const LOAD_BYTE: u16 = 0x30;
const JUMP: u16 = 0x05;
const JUMP_IF_EQUAL: u16 = 0x15;
const JUMP_IF_SET: u16 = 0x45;
const RETURN: u16 = 0x06;
/// `SKF_AD_OFF`: loads from this offset on read a packet's metadata.
const METADATA_OFFSET: u32 = 0xffff_f000;
const MARK_OFFSET: u32 = METADATA_OFFSET + 20;
const VLAN_TAG_PRESENT: u32 = METADATA_OFFSET + 48;
/// The size of a `struct sock_filter`.
const INSTRUCTION_BYTES: usize = 8;

#[derive(Debug, Clone, Copy)]
#[repr(u32)]
pub enum Verdict {
    /// `TC_ACT_UNSPEC`: later filters still see the frame.
    Pass = u32::MAX,
    /// `TC_ACT_SHOT`.
    Drop = 2,
}

#[derive(Debug, Clone, Copy)]
pub enum Match<'a> {
    /// The frame has these bytes at this offset. If it is too short, the kernel ends the program and passes it.
    Bytes(u32, &'a [u8]),
    /// The packet mark has this bit.
    Mark(u32),
    VlanTag,
}

/// A list of rules, of which the first that matches decides.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Program(Vec<[u8; INSTRUCTION_BYTES]>);

impl Program {
    /// Appends a rule that applies if all `matches` hold.
    pub fn add_rule(&mut self, matches: &[Match<'_>], verdict: Verdict) {
        self.push_comparisons(matches);
        self.push(RETURN, 0, verdict as u32);
    }

    /// Skips the next instruction unless all `matches` hold.
    fn push_comparisons(&mut self, matches: &[Match<'_>]) {
        let comparisons = Vec::from_iter(matches.iter().copied().flat_map(comparisons));
        for (index, comparison) in comparisons.iter().enumerate() {
            let skipped = u8::try_from(2 * (comparisons.len() - index) - 1).expect("a rule has few matches");
            self.push(comparison.load, 0, comparison.offset);
            self.push(comparison.jump, skipped, comparison.value);
        }
    }

    /// Appends a rule that applies unless `wanted` holds.
    pub fn add_rule_unless(&mut self, wanted: Match<'_>, verdict: Verdict) {
        self.push_comparisons(&[wanted]);
        self.push(JUMP, 0, 1);
        self.push(RETURN, 0, verdict as u32);
    }

    /// Ends the program with the verdict for frames that match no rule.
    pub fn otherwise(mut self, verdict: Verdict) -> Self {
        self.add_rule(&[], verdict);
        self
    }

    pub fn instructions(&self) -> &[[u8; INSTRUCTION_BYTES]] {
        &self.0
    }

    fn push(&mut self, code: u16, skip_if_false: u8, operand: u32) {
        let (code, operand) = (code.to_ne_bytes(), operand.to_ne_bytes());
        self.0.push([code[0], code[1], 0, skip_if_false, operand[0], operand[1], operand[2], operand[3]]);
    }
}

struct Comparison {
    load: u16,
    offset: u32,
    jump: u16,
    value: u32,
}

fn comparisons(wanted: Match<'_>) -> Vec<Comparison> {
    let has_bit = |offset, value| vec![Comparison { load: LOAD_WORD, offset, jump: JUMP_IF_SET, value }];
    match wanted {
        Match::Mark(bit) => has_bit(MARK_OFFSET, bit),
        Match::VlanTag => has_bit(VLAN_TAG_PRESENT, 1),
        Match::Bytes(start, bytes) => {
            let (load, size) = match bytes.len() % 4 {
                0 => (LOAD_WORD, 4),
                2 => (LOAD_HALF_WORD, 2),
                _ => (LOAD_BYTE, 1),
            };
            let values = bytes.chunks(size).map(|part| part.iter().fold(0, |sum, byte| (sum << 8) | u32::from(*byte)));
            let equals = |(value, offset)| Comparison { load, offset, jump: JUMP_IF_EQUAL, value };
            values.zip((start..).step_by(size)).map(equals).collect()
        }
    }
}

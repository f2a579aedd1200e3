//! Allocates unique numbers from a range. As in upstream, dynamic allocation uses the upper part, so that numbers that
//! users pick from the lower part rarely collide.

use std::collections::BTreeSet;

#[derive(Debug)]
pub struct Allocator {
    from: u32,
    /// The last number of the range, inclusive.
    to: u32,
    /// Numbers below this are allocated only on request, or when no others are left.
    reserved_to: u32,
    taken: BTreeSet<u32>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Error {
    Taken,
    OutOfRange,
    Full,
}

impl Allocator {
    pub fn new(from: u32, to: u32) -> Self {
        let size = to - from + 1;
        // KEP-3668. For the default range, this reserves 30000 to 30085.
        let reserved = if size <= 16 { 0 } else { (size / 32).clamp(16, 128) };
        Self { from, to, reserved_to: from + reserved, taken: BTreeSet::new() }
    }

    /// Formats the range, such as `30000-32767`.
    pub fn range(&self) -> String {
        format!("{}-{}", self.from, self.to)
    }

    pub fn contains(&self, number: u32) -> bool {
        (self.from..=self.to).contains(&number)
    }

    pub fn take(&mut self, number: u32) -> Result<(), Error> {
        if !self.contains(number) {
            return Err(Error::OutOfRange);
        }
        if self.taken.insert(number) { Ok(()) } else { Err(Error::Taken) }
    }

    /// Allocates any free number. `seed` chooses where the search begins.
    pub fn next(&mut self, seed: u64) -> Result<u32, Error> {
        let within = |from: u32, to: u32, taken: &BTreeSet<u32>| -> Option<u32> {
            if from > to {
                return None;
            }
            let size = u64::from(to - from) + 1;
            let start = from + u32::try_from(seed % size).expect("less than a u32 range");
            (start..=to).chain(from..start).find(|n| !taken.contains(n))
        };
        let upper = within(self.reserved_to, self.to, &self.taken);
        let lower = || within(self.from, self.reserved_to.saturating_sub(1), &self.taken);
        let found = upper.or_else(lower).ok_or(Error::Full)?;
        self.taken.insert(found);
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_is_allocated_once() {
        let mut numbers = Allocator::new(100, 611);
        let mut given: Vec<u32> = (0..512).map(|seed| numbers.next(seed * 7).expect("room")).collect();
        assert_eq!(numbers.next(0), Err(Error::Full));
        // 512 / 32 = 16 numbers are reserved for explicit requests.
        assert!(given[..496].iter().all(|n| *n >= 116) && given[496..].iter().all(|n| *n < 116));
        given.sort_unstable();
        given.dedup();
        assert_eq!(given.len(), 512);
    }

    #[test]
    fn specific_numbers_are_allocated() {
        let mut numbers = Allocator::new(10, 20);
        assert_eq!(numbers.take(15), Ok(()));
        assert_eq!(numbers.take(15), Err(Error::Taken));
        assert_eq!(numbers.take(21), Err(Error::OutOfRange));
    }
}

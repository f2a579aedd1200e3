//! The flags that bound the history.

use std::time::Duration;

const DEFAULT_MAX_MIB: u16 = 32;

/// The retention and the size limit of the history.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct HistoryFlags {
    /// How long earlier versions of objects are kept for `coxswain history`, from 1s to 720h; 0 disables the history
    #[arg(long = "history-retention", value_name = "DURATION", default_value = "1h", value_parser = parse_retention)]
    pub(crate) retention: Duration,
    /// Maximum compressed size of the object history in etcd, from 1 to 1024 MiB
    #[arg(long, value_name = "MIB", default_value_t = DEFAULT_MAX_MIB)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1024))]
    history_max_size_mib: u16,
}

impl HistoryFlags {
    pub(crate) fn max_bytes(&self) -> usize {
        usize::from(self.history_max_size_mib) << 20
    }

    /// Returns the Unix time before which changes have expired.
    pub(crate) fn cutoff(&self, now: i64) -> i64 {
        now - self.retention.as_secs().cast_signed()
    }
}

fn parse_retention(text: &str) -> Result<Duration, String> {
    let retention = gosyntax::duration::parse(text).map_err(|error| error.to_string())?;
    if retention.is_zero() || (Duration::from_secs(1)..=Duration::from_hours(720)).contains(&retention) {
        return Ok(retention);
    }
    Err("must be 0, or between 1s and 720h".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_is_bounded() {
        assert!(["0", "1s", "720h"].into_iter().all(|text| parse_retention(text).is_ok()));
        assert!(["", "5", "-1h", "1ms", "721h"].into_iter().all(|text| parse_retention(text).is_err()));
    }
}

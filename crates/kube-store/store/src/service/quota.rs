//! Reserves space under the storage quota for concurrent writes.
//!
//! Whether a request adds data is known only when it is applied, because a failed comparison adds nothing. So a request
//! is never rejected because of other requests in flight. If it does not fit beside them, it waits until they finish,
//! and is then checked against the stored size.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Context;
use crate::auth::Principal;
use crate::error::RequestError;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::command::Op;

#[derive(Debug, Default)]
pub struct Quota {
    /// The bytes that are reserved by requests in flight.
    reserved: Mutex<usize>,
    freed: Notify,
    /// Makes waiting requests check for space one at a time, in order.
    wait_lock: tokio::sync::Mutex<()>,
}

/// A reservation, held until the request has been applied or has failed.
#[derive(Debug)]
pub struct Reservation {
    quota: Arc<Quota>,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        *self.quota.reserved.lock() -= self.bytes;
        self.quota.freed.notify_one();
    }
}

#[derive(Debug)]
enum ReservationResult {
    Fits(Reservation),
    /// The request does not fit beside those in flight, and must wait for them.
    Later,
    Never,
}

impl Quota {
    fn reserve_if_fits(self: &Arc<Quota>, used: usize, bytes: usize, quota: u64) -> ReservationResult {
        let mut reserved = self.reserved.lock();
        let fits = |others: usize| used.saturating_add(others).saturating_add(bytes) as u64 <= quota;
        if fits(*reserved) {
            *reserved += bytes;
            return ReservationResult::Fits(Reservation { quota: self.clone(), bytes });
        }
        if *reserved > 0 { ReservationResult::Later } else { ReservationResult::Never }
    }
}

impl Context {
    /// Reserves space for a write, or fails if the disk is full or the quota is exhausted. The first request that
    /// exceeds the quota raises the NOSPACE alarm.
    pub(super) async fn check_space(&self, bytes: usize) -> Result<Reservation, RequestError> {
        if self.shared.is_disk_full(bytes) {
            return Err(RequestError::DiskFull);
        }
        match self.try_reserve(bytes)? {
            ReservationResult::Fits(reserved) => Ok(reserved),
            ReservationResult::Never => Err(self.raise_nospace_alarm().await?),
            ReservationResult::Later => {
                let waits = tokio::time::timeout(self.node.request_timeout, self.wait_for_space(bytes));
                waits.await.map_err(|_| RequestError::TimedOut)?
            }
        }
    }

    async fn wait_for_space(&self, bytes: usize) -> Result<Reservation, RequestError> {
        let _waiting = self.quota.wait_lock.lock().await;
        loop {
            match self.try_reserve(bytes)? {
                ReservationResult::Fits(reserved) => return Ok(reserved),
                ReservationResult::Never => return Err(self.raise_nospace_alarm().await?),
                ReservationResult::Later => self.quota.freed.notified().await,
            }
        }
    }

    fn try_reserve(&self, bytes: usize) -> Result<ReservationResult, RequestError> {
        let state = self.shared.state.read();
        // CORRUPT is reported first, because freeing space would not help while it is raised.
        for (alarm, refusal) in
            [(pb::AlarmType::Corrupt, RequestError::Corrupt), (pb::AlarmType::Nospace, RequestError::NoSpace)]
        {
            if state.has_alarm(alarm) {
                return Err(refusal);
            }
        }
        Ok(self.quota.reserve_if_fits(state.kv.size_bytes(), bytes, self.config.quota_bytes))
    }

    async fn raise_nospace_alarm(&self) -> Result<RequestError, RequestError> {
        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate.into(),
            member_id: self.shared.member_id,
            alarm: pb::AlarmType::Nospace.into(),
        };
        self.propose(Principal::Member, Op::Alarm(alarm)).await?;
        tracing::warn!(
            quota = self.config.quota_bytes,
            "database space exceeded, NOSPACE alarm raised; compact or raise --quota-backend-bytes, then run `etcdctl \
             alarm disarm`"
        );
        Ok(RequestError::NoSpace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_blocked_by_reservations_waits() {
        let quota = Arc::new(Quota::default());
        let ReservationResult::Fits(first) = quota.reserve_if_fits(10, 60, 100) else { panic!("it fits") };
        assert!(matches!(quota.reserve_if_fits(10, 30, 100), ReservationResult::Fits(_)), "and is done at once");
        assert!(matches!(quota.reserve_if_fits(10, 31, 100), ReservationResult::Later));
        drop(first);
        assert!(
            matches!(quota.reserve_if_fits(10, 90, 100), ReservationResult::Fits(_)),
            "the first has added nothing"
        );
        assert!(
            matches!(quota.reserve_if_fits(70, 31, 100), ReservationResult::Never),
            "the first has added what it carried"
        );
        assert!(
            matches!(quota.reserve_if_fits(0, usize::MAX, u64::MAX), ReservationResult::Fits(_)),
            "without a limit"
        );
    }
}

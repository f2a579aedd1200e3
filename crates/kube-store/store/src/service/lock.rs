//! The Lock service. The oldest waiter in the wait queue holds the lock.

use bytes::Bytes;
use tonic::{Request, Response, Status};

use super::Context;
use super::kv::Kv;
use super::wait_queue::{WaitQueue, to_etcd_status};
use crate::pb::etcdserverpb as etcd;
use crate::pb::v3lockpb as pb;

pub struct Lock(pub Context);

impl Lock {
    async fn lock(&self, r: Request<pb::LockRequest>) -> Result<pb::LockResponse, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        let queue = WaitQueue::new(&self.0, principal, &r.name);
        let waiter = queue.join(r.lease, Bytes::new()).await?;
        let header = queue.wait_until_first(&waiter).await?;
        Ok(pb::LockResponse { header: Some(header), key: waiter.key })
    }

    async fn unlock(&self, r: Request<pb::UnlockRequest>) -> Result<pb::UnlockResponse, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        let delete = etcd::DeleteRangeRequest { key: r.key, ..etcd::DeleteRangeRequest::default() };
        let deleted = Kv(self.0.clone()).delete_as_principal(principal, delete).await?;
        Ok(pb::UnlockResponse { header: deleted.header })
    }
}

#[tonic::async_trait]
impl pb::lock_server::Lock for Lock {
    async fn lock(&self, r: Request<pb::LockRequest>) -> Result<Response<pb::LockResponse>, Status> {
        self.lock(r).await.map(Response::new).map_err(to_etcd_status)
    }

    async fn unlock(&self, r: Request<pb::UnlockRequest>) -> Result<Response<pb::UnlockResponse>, Status> {
        self.unlock(r).await.map(Response::new).map_err(to_etcd_status)
    }
}

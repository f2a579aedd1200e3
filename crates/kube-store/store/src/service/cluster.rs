//! The Cluster service. A membership change is validated here, so that the client gets a precise error, and then
//! proposed.

use std::time::Duration;

use tonic::{Request, Response, Status};
use url::Url;

use super::Context;
use crate::auth::Principal;
use crate::config::has_port;
use crate::error::RequestError;
use crate::members;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::command::Op;
use crate::pb::kvraft::{MemberChange, member_change::Kind};
use crate::state::Outcome;

/// As in etcd, a learner can be promoted once it has nine tenths of the leader's log.
const LEARNER_READY_TENTHS: u64 = 9;
/// The delay between attempts of a membership change. Each attempt leaves an entry in the log.
const RETRY_DELAY: Duration = Duration::from_millis(20);

pub struct Cluster(pub Context);

type Members = Vec<pb::Member>;

/// Promotes a learner. Must run on the leader, which knows the learner's progress.
pub async fn promote(context: &Context, principal: Principal, id: u64) -> Result<Members, RequestError> {
    let member = pb::Member { id, ..pb::Member::default() };
    members::check(&context.shared.state.read(), &member_change(Kind::Promote, member.clone()))?;
    let progress = context.node.peer_progress(id).await?.ok_or(RequestError::LearnerNotReady)?;
    if progress.matched.saturating_mul(10) < progress.leader.saturating_mul(LEARNER_READY_TENTHS) {
        return Err(RequestError::LearnerNotReady);
    }
    let promoted = change_membership(context, principal, Kind::Promote, member).await?;
    context.shared.metrics.promotions.inc();
    Ok(promoted)
}

fn member_change(kind: Kind, member: pb::Member) -> MemberChange {
    MemberChange { kind: kind.into(), member: Some(member), ..MemberChange::default() }
}

/// Proposes a membership change. While another one is pending, it is retried, and validated against the new membership
/// each time.
async fn change_membership(
    context: &Context,
    principal: Principal,
    kind: Kind,
    member: pb::Member,
) -> Result<Members, RequestError> {
    let wanted = member_change(kind, member);
    let retrying = async {
        loop {
            match try_change(context, principal.clone(), wanted.clone()).await {
                Err(RequestError::ConfChangePending) => tokio::time::sleep(RETRY_DELAY).await,
                answer => return answer,
            }
        }
    };
    tokio::time::timeout(context.node.request_timeout, retrying).await.map_err(|_| RequestError::TimedOut)?
}

async fn try_change(context: &Context, principal: Principal, wanted: MemberChange) -> Result<Members, RequestError> {
    {
        let state = context.shared.state.read();
        members::check(&state, &wanted)?;
        if context.config.strict_reconfig_check {
            members::check_quorum_kept(&state, &wanted)?;
        }
    }
    if context.config.strict_reconfig_check && !is_quorum_safe(context, &wanted) {
        return Err(RequestError::Unhealthy);
    }
    Ok(members_of(context.propose(principal, Op::MemberChange(wanted)).await?))
}

/// Returns false if adding or removing a voter while others are unreachable could lose the quorum. An unreachable
/// member can always be removed.
fn is_quorum_safe(context: &Context, wanted: &MemberChange) -> bool {
    let id = wanted.member.as_ref().map_or(0, |m| m.id);
    let is_voter = wanted.member.as_ref().is_some_and(|m| !m.is_learner);
    let up = |id: u64| id == context.shared.member_id || context.peers.is_connected(id);
    let voters: Vec<u64> =
        context.shared.state.read().members.values().filter(|m| !m.is_learner).map(|m| m.id).collect();
    match wanted.kind() {
        Kind::Add if is_voter => voters.iter().all(|id| up(*id)),
        Kind::Remove if voters.contains(&id) && up(id) => {
            let left = voters.iter().filter(|other| **other != id);
            let alive = left.clone().filter(|id| up(**id)).count();
            alive > left.count() / 2
        }
        _ => true,
    }
}

fn members_of(outcome: Outcome) -> Members {
    match outcome {
        Outcome::Members(members) => members,
        _ => unreachable!("unexpected result type for a change of members"),
    }
}

/// Returns whether the URL consists of exactly a scheme, a host and a port.
fn is_peer_url(url: &str) -> bool {
    let plain = |u: Url| matches!(u.scheme(), "http" | "https") && u.has_host() && u.path() == "/";
    Url::parse(url).is_ok_and(plain) && !url.ends_with('/') && has_port(url)
}

fn peer_urls(urls: &[String]) -> Result<Vec<String>, RequestError> {
    if urls.is_empty() || !urls.iter().all(|url| is_peer_url(url)) {
        return Err(RequestError::BadMemberUrls);
    }
    let mut urls = urls.to_vec();
    urls.sort();
    Ok(urls)
}

#[tonic::async_trait]
impl pb::cluster_server::Cluster for Cluster {
    async fn member_add(&self, r: Request<pb::MemberAddRequest>) -> Result<Response<pb::MemberAddResponse>, Status> {
        let (principal, r) = self.0.authenticate_admin(r).await?;
        let peer_ur_ls = peer_urls(&r.peer_ur_ls)?;
        let nonce: u64 = rand::random();
        let id = members::derive_id(&[peer_ur_ls.concat().as_bytes(), &nonce.to_be_bytes()]);
        let member = pb::Member { id, peer_ur_ls, is_learner: r.is_learner, ..pb::Member::default() };
        let members = change_membership(&self.0, principal, Kind::Add, member.clone()).await?;
        Ok(Response::new(pb::MemberAddResponse {
            header: self.0.shared.current_header(),
            member: Some(member),
            members,
        }))
    }

    async fn member_remove(
        &self,
        r: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        let (principal, r) = self.0.authenticate_admin(r).await?;
        let member = pb::Member { id: r.id, ..pb::Member::default() };
        let members = change_membership(&self.0, principal, Kind::Remove, member).await?;
        Ok(Response::new(pb::MemberRemoveResponse { header: self.0.shared.current_header(), members }))
    }

    async fn member_update(
        &self,
        r: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        let (principal, r) = self.0.authenticate_admin(r).await?;
        if !self.0.shared.state.read().members.contains_key(&r.id) {
            return Err(RequestError::MemberNotFound.into());
        }
        let member = pb::Member { id: r.id, peer_ur_ls: peer_urls(&r.peer_ur_ls)?, ..pb::Member::default() };
        self.0.shared.state.read().check_member_update(&member)?;
        let members = members_of(self.0.propose(principal, Op::MemberUpdate(member)).await?);
        Ok(Response::new(pb::MemberUpdateResponse { header: self.0.shared.current_header(), members }))
    }

    async fn member_list(&self, r: Request<pb::MemberListRequest>) -> Result<Response<pb::MemberListResponse>, Status> {
        // This needs no credentials, because etcdctl lists the members before it authenticates.
        self.0.check_voter()?;
        let r = r.into_inner();
        if r.linearizable {
            self.0.read_index().await?;
        }
        let members = self.0.shared.state.read().member_list();
        Ok(Response::new(pb::MemberListResponse { header: self.0.shared.current_header(), members }))
    }

    async fn member_promote(
        &self,
        r: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let (principal, r) = self.0.authenticate_admin(r).await?;
        let members = match self.0.leader_client()? {
            None => promote(&self.0, principal, r.id).await?,
            Some(mut leader) => {
                let promoted = tokio::time::timeout(self.0.node.request_timeout, leader.promote_learner(r.id)).await;
                promoted.map_err(|_| RequestError::TimedOut)??.members
            }
        };
        Ok(Response::new(pb::MemberPromoteResponse { header: self.0.shared.current_header(), members }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_found_by_scheme_host_and_port() {
        let check = |url: &str, good: bool| assert_eq!(peer_urls(&[url.to_owned()]).is_ok(), good, "{url}");
        for url in ["http://a:2380", "https://10.0.0.1:443", "http://[::1]:80"] {
            check(url, true);
        }
        for url in [
            "http://a",
            "http://[::1]",
            "http://a:2380/path",
            "http://a:2380/",
            "ftp://a:1",
            "unix://a:1",
            "a:2380",
            "http://:1",
            "",
        ] {
            check(url, false);
        }
        assert_eq!(peer_urls(&[]), Err(RequestError::BadMemberUrls));
    }
}

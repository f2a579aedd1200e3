//! Publishes this member's name and client URLs to the cluster at startup. The name also tells the other members that
//! this one has started.

use std::time::Duration;

use anyhow::Result;

use crate::auth::Principal;
use crate::config::Config;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::command::Op;
use crate::peer;
use crate::service::Context;

/// The delay between attempts to reach a quorum.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Retries until there is a quorum and this member has applied the log.
pub async fn publish(config: &Config, context: &Context) -> Result<()> {
    let member = pb::Member {
        id: context.shared.member_id,
        name: config.name.clone(),
        client_ur_ls: config.advertise_client_urls.clone(),
        ..pb::Member::default()
    };
    let known = |m: &pb::Member| m.name == member.name && m.client_ur_ls == member.client_ur_ls;
    loop {
        let published = match context.node.read_index().await {
            Ok(()) if context.shared.state.read().members.get(&member.id).is_some_and(known) => return Ok(()),
            Ok(()) => {
                check_clocks(config, context).await?;
                context.node.propose(Principal::Member.attach_to(Op::Publish(member.clone()))).await.map(drop)
            }
            Err(refusal) => Err(refusal),
        };
        match published {
            Ok(()) => return Ok(()),
            // The other members may not be up yet.
            Err(why) => tracing::warn!(%why, "failed to publish this member to the cluster; waiting for quorum"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Compares clocks on the first start of a bootstrap member. A joining member has already done so, and a member with a
/// name has started before.
async fn check_clocks(config: &Config, context: &Context) -> Result<()> {
    let members = context.shared.state.read().member_list();
    let begins = members.iter().any(|m| m.id == context.shared.member_id && m.name.is_empty());
    if config.joins || !begins {
        return Ok(());
    }
    peer::check_peer_clocks(&context.peers, &members).await
}

//! Attaches classic BPF programs to links, over netlink.

use std::io;

use futures::StreamExt;
use netlink_packet_route::RouteNetlinkMessage::{
    self, DelQueueDiscipline, DelTrafficFilter, NewQueueDiscipline, NewTrafficFilter,
};
use netlink_packet_route::tc::{TcAttribute, TcHandle, TcMessage, TcOption};
use nix::net::if_::if_nametoindex;
use rtnetlink::packet_core::{DefaultNla, NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::{Handle, LinkBridge};

use super::bpf::{Program, Verdict};
use super::filters::Slot;

const CLSACT: TcHandle = TcHandle { major: 0xffff, minor: 0 };
const INGRESS: TcHandle = TcHandle { minor: 0xfff2, ..CLSACT };
const EGRESS: TcHandle = TcHandle { minor: 0xfff3, ..CLSACT };
const ETH_P_ALL: u16 = 3;
const TCA_BPF_OPS_LEN: u16 = 4;
const TCA_BPF_OPS: u16 = 5;
const TCA_BPF_FLAGS: u16 = 8;
const TCA_BPF_FLAG_ACT_DIRECT: u32 = 1;

/// Adds a filter, or replaces it atomically.
pub async fn attach(handle: &Handle, link: u32, slot: Slot, program: &Program) -> io::Result<()> {
    add_qdisc(handle, link).await?;
    let length = u16::try_from(program.instructions().len()).map_err(io::Error::other)?;
    let option = |kind, value: &[u8]| TcOption::Other(DefaultNla::new(kind, value.to_vec()));
    let mut filter = filter(link, slot);
    filter.attributes.push(TcAttribute::Options(vec![
        option(TCA_BPF_OPS_LEN, &length.to_ne_bytes()),
        option(TCA_BPF_OPS, program.instructions().as_flattened()),
        option(TCA_BPF_FLAGS, &TCA_BPF_FLAG_ACT_DIRECT.to_ne_bytes()),
    ]));
    request(handle, NewTrafficFilter(filter), NLM_F_CREATE).await
}

/// Replaces an `ingress` qdisc, such as the bandwidth plugin's. It has no egress hook, and that plugin's filter takes
/// every frame before ours could see it.
async fn add_qdisc(handle: &Handle, link: u32) -> io::Result<()> {
    let qdisc = |kind: &str| message(link, kind, TcHandle::INGRESS, CLSACT);
    let added = request(handle, NewQueueDiscipline(qdisc("clsact")), NLM_F_CREATE).await;
    if added.is_ok() || request(handle, DelQueueDiscipline(qdisc("ingress")), 0).await.is_err() {
        return added;
    }
    tracing::warn!(link, "replaced an ingress qdisc to isolate a pod; its egress bandwidth limit no longer applies");
    request(handle, NewQueueDiscipline(qdisc("clsact")), NLM_F_CREATE).await
}

/// Checks on a temporary link that the kernel can attach filters.
pub async fn probe(handle: &Handle) -> io::Result<()> {
    const LINK: &str = "cox-tc-probe";
    if if_nametoindex(LINK).is_err() {
        handle.link().add(LinkBridge::new(LINK).down().build()).execute().await.map_err(io::Error::other)?;
    }
    let link = if_nametoindex(LINK)?;
    let attached = attach(handle, link, Slot::Source, &Program::default().otherwise(Verdict::Drop)).await;
    attached.and(handle.link().del(link).execute().await.map_err(io::Error::other))
}

/// Removes a filter. Fails if it does not exist.
pub async fn detach(handle: &Handle, link: u32, slot: Slot) -> io::Result<()> {
    request(handle, DelTrafficFilter(filter(link, slot)), 0).await
}

fn filter(link: u32, slot: Slot) -> TcMessage {
    let (parent, priority) = match slot {
        Slot::FromPods => (INGRESS, 1),
        Slot::Source => (INGRESS, 2),
        Slot::ToPod => (EGRESS, 1),
    };
    let mut filter = message(link, "bpf", parent, TcHandle { major: 0, minor: 244 });
    filter.header.info = (priority << 16) | u32::from(ETH_P_ALL.to_be());
    filter
}

fn message(link: u32, kind: &str, parent: TcHandle, handle: TcHandle) -> TcMessage {
    let mut message = TcMessage::with_index(link.cast_signed());
    (message.header.parent, message.header.handle) = (parent, handle);
    message.attributes.push(TcAttribute::Kind(kind.to_owned()));
    message
}

async fn request(handle: &Handle, message: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
    let mut message = NetlinkMessage::from(message);
    message.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
    let mut responses = handle.clone().request(message).map_err(io::Error::other)?;
    while let Some(response) = responses.next().await {
        if let NetlinkPayload::Error(error) = response.payload
            && error.code.is_some()
        {
            return Err(error.to_io());
        }
    }
    Ok(())
}

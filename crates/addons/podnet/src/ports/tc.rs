//! Attaches classic BPF programs to links, over netlink.

use std::io;

use futures::StreamExt;
use netlink_packet_route::RouteNetlinkMessage::{self, DelFilter, DelQdisc, NewFilter, NewQdisc};
use netlink_packet_route::tc::{TcAttribute, TcHandle, TcMessage, TcOption};
use nix::net::if_::if_nametoindex;
use rtnetlink::packet_core::{
    DefaultNla, Emitable as _, NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use rtnetlink::{Handle, LinkBridge};

use super::bpf::{Program, Verdict};
use super::filters::Slot;

const CLSACT: TcHandle = TcHandle::new(0xffff, 0);
const INGRESS: TcHandle = TcHandle::new(CLSACT.major, TcHandle::MIN_INGRESS);
const EGRESS: TcHandle = TcHandle::new(CLSACT.major, TcHandle::MIN_EGRESS);
const ETH_P_ALL: u16 = 3;
const TCA_BPF_ACT: u16 = 1;
const TCA_BPF_OPS_LEN: u16 = 4;
const TCA_BPF_OPS: u16 = 5;
const TCA_BPF_FLAGS: u16 = 8;
const TCA_BPF_FLAG_ACT_DIRECT: u32 = 1;
const TCA_ACT_KIND: u16 = 1;
const TCA_ACT_OPTIONS: u16 = 2;
const TCA_MIRRED_PARMS: u16 = 2;
const TCA_EGRESS_REDIR: u32 = 1;
const TC_ACT_STOLEN: u32 = 4;
/// The redirect runs after the filters of every [`Slot`], because no later filter sees a redirected frame.
const REDIRECT_PRIORITY: u32 = 3;

/// Adds a filter, or replaces it atomically.
pub async fn attach(handle: &Handle, link: u32, slot: Slot, program: &Program) -> io::Result<()> {
    add_qdisc(handle, link).await?;
    let verdicts = DefaultNla::new(TCA_BPF_FLAGS, TCA_BPF_FLAG_ACT_DIRECT.to_ne_bytes().to_vec());
    add_filter(handle, filter_message(link, slot), program, verdicts).await
}

/// Sends the frames that pass our filters on `link` through the ifb device `shaper`, as the bandwidth plugin does.
pub async fn redirect_to_ifb(handle: &Handle, link: u32, shaper: u32) -> io::Result<()> {
    // A `struct tc_mirred`. The kernel fills in the index, capabilities and reference counts.
    let mirred = [0, 0, TC_ACT_STOLEN, 0, 0, TCA_EGRESS_REDIR, shaper].map(u32::to_ne_bytes);
    let options = encode_attribute(TCA_ACT_OPTIONS, encode_attribute(TCA_MIRRED_PARMS, mirred.concat()));
    let first_action = encode_attribute(1, [encode_attribute(TCA_ACT_KIND, b"mirred\0".to_vec()), options].concat());
    // In a filter that has actions, this return value means that the frame matches.
    let match_all = Program::default().otherwise(Verdict::Pass);
    let filter = filter_message_at(link, INGRESS, REDIRECT_PRIORITY);
    add_filter(handle, filter, &match_all, DefaultNla::new(TCA_BPF_ACT, first_action)).await
}

fn encode_attribute(kind: u16, value: Vec<u8>) -> Vec<u8> {
    let mut bytes = Vec::new();
    [DefaultNla::new(kind, value)].emit(&mut bytes).expect("the attributes of an action are short");
    bytes
}

/// `effect` is the option that says what the program's return value does.
async fn add_filter(handle: &Handle, mut filter: TcMessage, program: &Program, effect: DefaultNla) -> io::Result<()> {
    let length = u16::try_from(program.instructions().len()).map_err(io::Error::other)?;
    let option = |kind, value: &[u8]| TcOption::Other(DefaultNla::new(kind, value.to_vec()));
    filter.attributes.push(TcAttribute::Options(vec![
        option(TCA_BPF_OPS_LEN, &length.to_ne_bytes()),
        option(TCA_BPF_OPS, program.instructions().as_flattened()),
        TcOption::Other(effect),
    ]));
    request(handle, NewFilter(filter), NLM_F_CREATE).await
}

/// Replaces an `ingress` qdisc, such as the bandwidth plugin's. It has no egress hook, and that plugin's filter takes
/// every frame before ours could see it. [`redirect_to_ifb`] restores that filter's effect.
async fn add_qdisc(handle: &Handle, link: u32) -> io::Result<()> {
    let qdisc = |kind: &str| message(link, kind, TcHandle::INGRESS, CLSACT);
    let added = request(handle, NewQdisc(qdisc("clsact")), NLM_F_CREATE).await;
    if added.is_ok() || request(handle, DelQdisc(qdisc("ingress")), 0).await.is_err() {
        return added;
    }
    tracing::info!(link, "replaced an ingress qdisc and its filters with clsact to isolate a pod");
    request(handle, NewQdisc(qdisc("clsact")), NLM_F_CREATE).await
}

/// Checks on a temporary link that the kernel can attach filters.
pub async fn check_kernel_support(handle: &Handle) -> io::Result<()> {
    const PROBE_LINK_NAME: &str = "cox-tc-probe";
    if if_nametoindex(PROBE_LINK_NAME).is_err() {
        handle.link().add(LinkBridge::new(PROBE_LINK_NAME).build()).execute().await.map_err(io::Error::other)?;
    }
    let link = if_nametoindex(PROBE_LINK_NAME)?;
    let attached = attach(handle, link, Slot::Source, &Program::default().otherwise(Verdict::Drop)).await;
    attached.and(handle.link().del_ifindex(link).execute().await.map_err(io::Error::other))
}

/// Removes a filter. Fails if it does not exist.
pub async fn detach(handle: &Handle, link: u32, slot: Slot) -> io::Result<()> {
    request(handle, DelFilter(filter_message(link, slot)), 0).await
}

fn filter_message(link: u32, slot: Slot) -> TcMessage {
    match slot {
        Slot::FromPods => filter_message_at(link, INGRESS, 1),
        Slot::Source => filter_message_at(link, INGRESS, 2),
        Slot::ToPod => filter_message_at(link, EGRESS, 1),
    }
}

fn filter_message_at(link: u32, parent: TcHandle, priority: u32) -> TcMessage {
    let mut filter = message(link, "bpf", parent, TcHandle::new(0, 244));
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
    let mut responses = handle.request(message).map_err(io::Error::other)?;
    while let Some(response) = responses.next().await {
        if let NetlinkPayload::Error(error) = response.map_err(io::Error::other)?.payload
            && !error.is_ack()
        {
            return Err(error.to_io());
        }
    }
    Ok(())
}

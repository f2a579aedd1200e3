//! Tests of the rules' text, their effect on packets, and incremental syncs.

mod conntrack;
mod fixture;
mod golden;
mod incremental;
mod nft_table;
mod nft_trace;
mod nftables;
mod packets;
mod trace;

//! Conversions between etcd's protobuf messages and the types of `mvcc`. Keys and values are never copied.

use std::sync::Arc;

use mvcc::{Compare, CompareOperand, CompareOperator, DeleteRange, KeyRange, Op, OpResult, Order, Put, Range, Txn};

use crate::error::RequestError;
use crate::pb::etcdserverpb as pb;
use crate::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::pb::mvccpb;

/// Returns a header with only the revision. The other fields are filled in when the response is sent.
pub fn revision_header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..pb::ResponseHeader::default() })
}

/// Returns the compact revision as etcd reports it, which is -1 before the first compaction.
pub fn compact_revision(compacted: i64) -> i64 {
    if compacted == 0 { -1 } else { compacted }
}

pub fn key_value(kv: &mvcc::KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key.clone(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value.clone(),
        lease: kv.lease,
    }
}

pub fn key_value_from_wire(kv: mvccpb::KeyValue) -> mvcc::KeyValue {
    mvcc::KeyValue {
        key: kv.key,
        value: kv.value,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

pub fn event(event: &mvcc::Event, prev_kv: bool) -> mvccpb::Event {
    let kind = if event.is_delete() { mvccpb::event::EventType::Delete } else { mvccpb::event::EventType::Put };
    mvccpb::Event {
        r#type: kind.into(),
        kv: Some(key_value(&event.kv)),
        prev_kv: event.prev.as_deref().filter(|_| prev_kv).map(key_value),
    }
}

pub fn range(r: pb::RangeRequest) -> Result<Range, RequestError> {
    let order = match SortOrder::try_from(r.sort_order).map_err(|_| RequestError::InvalidSortOption)? {
        SortOrder::None => Order::None,
        SortOrder::Ascend => Order::Ascend,
        SortOrder::Descend => Order::Descend,
    };
    let target = match SortTarget::try_from(r.sort_target).map_err(|_| RequestError::InvalidSortOption)? {
        SortTarget::Key => mvcc::SortTarget::Key,
        SortTarget::Version => mvcc::SortTarget::Version,
        SortTarget::Create => mvcc::SortTarget::Create,
        SortTarget::Mod => mvcc::SortTarget::Mod,
        SortTarget::Value => mvcc::SortTarget::Value,
    };
    Ok(Range {
        keys: KeyRange::from_wire(r.key, r.range_end),
        limit: usize::try_from(r.limit).unwrap_or(0),
        revision: r.revision,
        order,
        target,
        bounds: mvcc::Bounds {
            min_mod: r.min_mod_revision,
            max_mod: r.max_mod_revision,
            min_create: r.min_create_revision,
            max_create: r.max_create_revision,
        },
        keys_only: r.keys_only,
        count_only: r.count_only,
    })
}

pub fn range_response(result: &mvcc::RangeResult) -> pb::RangeResponse {
    let kv = |kv: &Arc<mvcc::KeyValue>| {
        let mut kv = key_value(kv);
        if result.keys_only {
            kv.value.clear();
        }
        kv
    };
    pb::RangeResponse {
        header: revision_header(result.revision),
        kvs: result.kvs.iter().map(kv).collect(),
        more: result.more,
        count: i64::try_from(result.count).expect("memory holds fewer keys"),
    }
}

pub fn put(r: pb::PutRequest) -> Put {
    Put {
        key: r.key,
        value: r.value,
        lease: r.lease,
        prev_kv: r.prev_kv,
        ignore_value: r.ignore_value,
        ignore_lease: r.ignore_lease,
    }
}

pub fn put_response(result: &mvcc::PutResult) -> pb::PutResponse {
    pb::PutResponse { header: revision_header(result.revision), prev_kv: result.prev_kv.as_deref().map(key_value) }
}

pub fn delete(r: pb::DeleteRangeRequest) -> DeleteRange {
    DeleteRange { keys: KeyRange::from_wire(r.key, r.range_end), prev_kv: r.prev_kv }
}

pub fn delete_response(result: &mvcc::DeleteResult) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse {
        header: revision_header(result.revision),
        deleted: i64::try_from(result.deleted).expect("memory holds fewer keys"),
        prev_kvs: result.prev_kvs.iter().map(|kv| key_value(kv)).collect(),
    }
}

/// Returns `None` if the comparison is always true.
///
/// As in etcd, an unknown operator is true, except on the value of a missing key, and an unknown target compares as
/// equal.
fn compare(c: pb::Compare) -> Option<Compare> {
    match (CompareResult::try_from(c.result), CompareTarget::try_from(c.target)) {
        (Err(_), Ok(CompareTarget::Value)) => {
            let keys = KeyRange::from_wire(c.key, c.range_end);
            Some(Compare { keys, relation: CompareOperator::Greater, value: CompareOperand::Create(0) })
        }
        (Err(_), _) | (Ok(CompareResult::Equal), Err(_)) => None,
        (Ok(_), Err(_)) => {
            // An unknown target compares as equal, so any other operator is false. No key has a version below zero.
            let keys = KeyRange::from_wire(c.key, c.range_end);
            Some(Compare { keys, relation: CompareOperator::Less, value: CompareOperand::Version(0) })
        }
        (Ok(_), Ok(_)) => Some(convert_valid_compare(c)),
    }
}

fn convert_valid_compare(c: pb::Compare) -> Compare {
    let relation = match c.result() {
        CompareResult::Equal => CompareOperator::Equal,
        CompareResult::NotEqual => CompareOperator::NotEqual,
        CompareResult::Greater => CompareOperator::Greater,
        CompareResult::Less => CompareOperator::Less,
    };
    // If the operand is missing or belongs to another target, the comparison is with zero.
    let value = match (c.target(), c.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(v))) => CompareOperand::Version(v),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(v))) => CompareOperand::Create(v),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(v))) => CompareOperand::Mod(v),
        (CompareTarget::Lease, Some(TargetUnion::Lease(v))) => CompareOperand::Lease(v),
        (CompareTarget::Value, Some(TargetUnion::Value(v))) => CompareOperand::Value(v),
        (CompareTarget::Version, _) => CompareOperand::Version(0),
        (CompareTarget::Create, _) => CompareOperand::Create(0),
        (CompareTarget::Mod, _) => CompareOperand::Mod(0),
        (CompareTarget::Lease, _) => CompareOperand::Lease(0),
        (CompareTarget::Value, _) => CompareOperand::Value(bytes::Bytes::new()),
    };
    Compare { keys: KeyRange::from_wire(c.key, c.range_end), relation, value }
}

pub fn txn(r: pb::TxnRequest) -> Result<Txn, RequestError> {
    let ops = |ops: Vec<pb::RequestOp>| ops.into_iter().map(op).collect::<Result<Vec<_>, _>>();
    Ok(Txn {
        compare: r.compare.into_iter().filter_map(compare).collect(),
        success: ops(r.success)?,
        failure: ops(r.failure)?,
    })
}

fn op(op: pb::RequestOp) -> Result<Op, RequestError> {
    use pb::request_op::Request;
    Ok(match op.request.ok_or(RequestError::KeyNotFound)? {
        Request::RequestRange(r) => Op::Range(range(r)?),
        Request::RequestPut(r) => Op::Put(put(r)),
        Request::RequestDeleteRange(r) => Op::Delete(delete(r)),
        Request::RequestTxn(r) => Op::Txn(txn(r)?),
    })
}

pub fn txn_response(result: &mvcc::TxnResult) -> pb::TxnResponse {
    pb::TxnResponse { header: revision_header(result.revision), ..nested_txn_response(result) }
}

/// As in etcd, the header of a nested transaction has no revision.
fn nested_txn_response(result: &mvcc::TxnResult) -> pb::TxnResponse {
    use pb::response_op::Response;
    let response = |result: &OpResult| {
        let response = match result {
            OpResult::Range(r) => Response::ResponseRange(range_response(r)),
            OpResult::Put(r) => Response::ResponsePut(put_response(r)),
            OpResult::Delete(r) => Response::ResponseDeleteRange(delete_response(r)),
            OpResult::Txn(r) => Response::ResponseTxn(nested_txn_response(r)),
        };
        pb::ResponseOp { response: Some(response) }
    };
    pb::TxnResponse {
        header: revision_header(0),
        succeeded: result.succeeded,
        responses: result.results.iter().map(response).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A newer client may send a target that this store does not know.
    #[test]
    fn a_target_that_is_not_known_is_equal() {
        for (result, holds) in [(0, true), (1, false), (2, false), (3, false), (9, true)] {
            let compare = pb::Compare { target: 9, result, key: "k".into(), ..pb::Compare::default() };
            let request = pb::TxnRequest { compare: vec![compare], ..pb::TxnRequest::default() };
            let txn = txn(request).expect("valid");
            let answer = mvcc::Store::default().txn(txn).expect("applied");
            assert_eq!(answer.succeeded, holds, "result {result}");
        }
    }

    #[test]
    fn an_unknown_operator_is_true_except_on_the_value_of_a_missing_key() {
        for (target, key, holds) in [(0, "k", true), (3, "k", true), (3, "absent", false), (0, "absent", true)] {
            let compare = pb::Compare { target, result: 9, key: key.into(), ..pb::Compare::default() };
            let mut store = mvcc::Store::default();
            let put = pb::PutRequest { key: "k".into(), ..pb::PutRequest::default() };
            store.put(super::put(put)).expect("applied");
            let request = pb::TxnRequest { compare: vec![compare], ..pb::TxnRequest::default() };
            let answer = store.txn(txn(request).expect("valid")).expect("applied");
            assert_eq!(answer.succeeded, holds, "target {target} of {key}");
        }
    }
}

//! Transactions, whose comparisons choose between two lists of operations. They can be nested.
//!
//! All comparisons, including nested ones, see the state before the transaction. Reads inside it see its earlier
//! writes. Everything that could fail on the chosen path is checked before the first change, so a transaction is
//! atomic.
//!
//! # Worked example
//!
//! `a` was put at revision 2 with the value 1. A transaction compares version(a) = 1, and then runs:
//!
//! ```text
//! put a 2                                sub revision 0
//! txn  if value(a) = 1 then put b 3      sub revision 1: the compare sees the value before the transaction
//! get a                                  finds 2, which this transaction has put
//! delete a                               sub revision 2
//! ```
//!
//! All of it happens at main revision 3, in this order. A watcher gets three events at 3, a read at 2 still finds `a` =
//! 1, and a read at 3 finds only `b`. If the nested put had an unknown lease, nothing would have changed.

use std::cmp::Ordering;

use bytes::Bytes;

use crate::error::Error;
use crate::kv::{KeyRange, KeyValue};
use crate::range::{Range, RangeResult};
use crate::record::{HasFields as _, VersionFields};
use crate::store::{DeleteRange, DeleteResult, Put, PutResult, Store, WriteTxn};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompareOperator {
    Equal,
    NotEqual,
    Greater,
    Less,
}

impl CompareOperator {
    fn holds(self, order: Ordering) -> bool {
        match self {
            CompareOperator::Equal => order.is_eq(),
            CompareOperator::NotEqual => order.is_ne(),
            CompareOperator::Greater => order.is_gt(),
            CompareOperator::Less => order.is_lt(),
        }
    }
}

/// The field that is compared, and the operand.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CompareOperand {
    Version(i64),
    Create(i64),
    Mod(i64),
    Lease(i64),
    Value(Bytes),
}

/// A comparison, which must hold for every key in the range. A missing key has all fields zero, but any comparison of
/// its value is false.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compare {
    pub keys: KeyRange,
    pub relation: CompareOperator,
    pub value: CompareOperand,
}

impl Compare {
    fn holds(&self, store: &Store) -> bool {
        let mut found = store.current_versions(&self.keys).peekable();
        if found.peek().is_none() {
            return match &self.value {
                CompareOperand::Value(_) => false,
                _ => self.holds_for(VersionFields::of(&KeyValue::default())),
            };
        }
        match &self.value {
            CompareOperand::Value(_) => found.all(|record| self.holds_for(record.load().fields())),
            _ => found.all(|record| self.holds_for(record.fields())),
        }
    }

    fn holds_for(&self, kv: VersionFields<'_>) -> bool {
        let order = match &self.value {
            CompareOperand::Version(v) => kv.version.cmp(v),
            CompareOperand::Create(v) => kv.create_revision.cmp(v),
            CompareOperand::Mod(v) => kv.mod_revision.cmp(v),
            CompareOperand::Lease(v) => kv.lease.cmp(v),
            CompareOperand::Value(v) => kv.value.cmp(&v[..]),
        };
        self.relation.holds(order)
    }
}

#[derive(Debug, Clone)]
pub enum Op {
    Range(Range),
    Put(Put),
    Delete(DeleteRange),
    Txn(Txn),
}

#[derive(Debug, Clone, Default)]
pub struct Txn {
    pub compare: Vec<Compare>,
    pub success: Vec<Op>,
    pub failure: Vec<Op>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpResult {
    Range(RangeResult),
    Put(PutResult),
    Delete(DeleteResult),
    Txn(TxnResult),
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TxnResult {
    pub succeeded: bool,
    pub results: Vec<OpResult>,
    pub revision: i64,
}

impl Txn {
    /// Whether no branch, taken or not, could write.
    fn is_read_only(&self) -> bool {
        let reads = |op: &Op| match op {
            Op::Range(_) => true,
            Op::Put(_) | Op::Delete(_) => false,
            Op::Txn(txn) => txn.is_read_only(),
        };
        self.success.iter().all(reads) && self.failure.iter().all(reads)
    }
}

/// A transaction whose comparisons have been evaluated, with only the operations that will run.
struct ChosenTxn {
    succeeded: bool,
    ops: Vec<ChosenOp>,
}

enum ChosenOp {
    Range(Range),
    Put(Put),
    Delete(DeleteRange),
    Txn(ChosenTxn),
}

impl ChosenTxn {
    /// Evaluates all comparisons, including nested ones, against the current state.
    fn choose_branches(txn: Txn, store: &Store) -> ChosenTxn {
        let succeeded = txn.compare.iter().all(|c| c.holds(store));
        let ops = if succeeded { txn.success } else { txn.failure };
        let choose = |op| match op {
            Op::Range(range) => ChosenOp::Range(range),
            Op::Put(put) => ChosenOp::Put(put),
            Op::Delete(delete) => ChosenOp::Delete(delete),
            Op::Txn(txn) => ChosenOp::Txn(ChosenTxn::choose_branches(txn, store)),
        };
        ChosenTxn { succeeded, ops: ops.into_iter().map(choose).collect() }
    }

    /// Fails if any operation would. As in etcd, all puts are checked before the ranges.
    fn check(&self, store: &Store) -> Result<(), Error> {
        self.try_for_each_op(&mut |op| if let ChosenOp::Put(put) = op { store.check_txn_put(put) } else { Ok(()) })?;
        self.try_for_each_op(&mut |op| match op {
            ChosenOp::Range(range) => store.check_txn_revision(range.revision),
            _ => Ok(()),
        })
    }

    fn try_for_each_op(&self, check: &mut impl FnMut(&ChosenOp) -> Result<(), Error>) -> Result<(), Error> {
        self.ops.iter().try_for_each(|op| match op {
            ChosenOp::Txn(txn) => txn.try_for_each_op(check),
            op => check(op),
        })
    }

    fn execute(self, write: &mut WriteTxn<'_>) -> TxnResult {
        let execute = |op| match op {
            ChosenOp::Range(range) => OpResult::Range(write.range(&range)),
            ChosenOp::Put(put) => OpResult::Put(write.put(put)),
            ChosenOp::Delete(delete) => OpResult::Delete(write.delete_range(&delete)),
            ChosenOp::Txn(txn) => OpResult::Txn(txn.execute(write)),
        };
        let results = self.ops.into_iter().map(execute).collect();
        TxnResult { succeeded: self.succeeded, results, revision: write.visible_revision() }
    }

    fn execute_read_only(self, store: &Store) -> Result<TxnResult, Error> {
        let read = |op| match op {
            ChosenOp::Range(range) => store.range(&range).map(OpResult::Range),
            ChosenOp::Txn(txn) => txn.execute_read_only(store).map(OpResult::Txn),
            ChosenOp::Put(_) | ChosenOp::Delete(_) => {
                unreachable!("the caller made sure that the transaction only reads")
            }
        };
        Ok(TxnResult {
            succeeded: self.succeeded,
            results: self.ops.into_iter().map(read).collect::<Result<_, _>>()?,
            revision: store.revision(),
        })
    }
}

impl Store {
    pub fn txn(&mut self, txn: Txn) -> Result<TxnResult, Error> {
        let chosen = ChosenTxn::choose_branches(txn, self);
        chosen.check(self)?;
        let mut write = self.begin_write();
        let result = chosen.execute(&mut write);
        write.commit();
        Ok(result)
    }

    /// A transaction that only reads; see [`Txn::is_read_only`].
    pub fn read_txn(&self, txn: Txn) -> Result<TxnResult, Error> {
        assert!(txn.is_read_only(), "a reader may not write");
        let chosen = ChosenTxn::choose_branches(txn, self);
        chosen.check(self)?;
        chosen.execute_read_only(self)
    }
}

//! Lists the values that a command carries, whether it stores them or not.

use alloc::vec::Vec;

use bytes::Bytes;

use super::mirror::Change;
use super::{Blob, Op, Operand, Operation, Txn, tree};

/// A value in a decoded command.
#[derive(Clone, Copy, Debug)]
pub struct CarriedValue<'a> {
    /// The value.
    pub bytes: &'a Bytes,
    /// Its offset in the command; `None` for the operand of a comparison, which is never stored.
    pub offset: Option<u32>,
}

impl<'a> CarriedValue<'a> {
    fn written(blob: &'a Blob) -> Self {
        Self { bytes: &blob.bytes, offset: Some(blob.at) }
    }

    fn compared(bytes: &'a Bytes) -> Self {
        Self { bytes, offset: None }
    }
}

impl Operation {
    /// The values of keys that it writes or compares, in both branches of a txn.
    pub fn values(&self) -> Vec<CarriedValue<'_>> {
        let mut values = Vec::new();
        match self {
            Self::Put(put) => values.push(CarriedValue::written(&put.value)),
            Self::Txn(txn) => add_txn(txn, &mut values),
            Self::Tree(request) => add_tree(&request.op, &mut values),
            Self::Mirror(change) => add_mirror(change, &mut values),
            Self::DeleteRange(_)
            | Self::Compact { .. }
            | Self::LeaseGrant { .. }
            | Self::LeaseRevoke { .. }
            | Self::LeaseRenew { .. }
            | Self::LeaseRenewBatch { .. }
            | Self::LeaseEnds { .. }
            | Self::Alarm { .. }
            | Self::Expire
            | Self::Tick
            | Self::UpgradeFormat
            | Self::Member { .. }
            | Self::Auth(_) => {}
        }
        values
    }
}

fn add_txn<'a>(txn: &'a Txn, values: &mut Vec<CarriedValue<'a>>) {
    for compare in &txn.compare {
        if let Operand::Value(bytes) = &compare.operand {
            values.push(CarriedValue::compared(bytes));
        }
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Put(put) => values.push(CarriedValue::written(&put.value)),
            Op::Txn(nested) => add_txn(nested, values),
            Op::Range(_) | Op::DeleteRange(_) => {}
        }
    }
}

fn add_tree<'a>(op: &'a tree::Op, values: &mut Vec<CarriedValue<'a>>) {
    match op {
        tree::Op::Set { write, .. }
        | tree::Op::Create { write, .. }
        | tree::Op::Update { write } => {
            values.push(CarriedValue::written(&write.value));
        }
        tree::Op::CompareAndSwap { condition, write } => {
            values.extend(condition.value.iter().map(CarriedValue::compared));
            values.push(CarriedValue::written(&write.value));
        }
        tree::Op::CompareAndDelete { condition } => {
            values.extend(condition.value.iter().map(CarriedValue::compared));
        }
        tree::Op::Delete { .. } => {}
    }
}

fn add_mirror<'a>(change: &'a Change, values: &mut Vec<CarriedValue<'a>>) {
    match change {
        Change::Write(batch) => {
            values.extend(batch.writes.iter().map(|write| CarriedValue::written(&write.value)));
        }
        Change::WriteV2(batch) => {
            let nodes = batch.writes.iter().map(|write| &write.node);
            values.extend(nodes.map(|node| CarriedValue::written(&node.value)));
        }
        Change::End { v2, .. } => {
            values.extend(v2.nodes.iter().map(|node| CarriedValue::written(&node.value)));
        }
        Change::Begin { .. }
        | Change::Leases(_)
        | Change::Freeze
        | Change::Users(_)
        | Change::ResumeExpiry => {}
    }
}

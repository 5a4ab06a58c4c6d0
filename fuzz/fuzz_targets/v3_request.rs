//! A v3 request of any kind, from bytes to a command or a read. The first byte picks the message.
#![no_main]

use prost::Message;
use quorate_proto::convert;
use quorate_proto::etcdserverpb::{
    AlarmRequest, DeleteRangeRequest, DowngradeRequest, LeaseGrantRequest, PutRequest,
    RangeRequest, TxnRequest, WatchRequest,
};
use quorate_store::command::{Operation, Proposal, RequestId, RequestLimits};
use quorate_store::{ClusterTime, Command, UnixMs};

const LIMITS: RequestLimits = RequestLimits { max_txn_ops: 128 };

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let Some((pick, bytes)) = bytes.split_first() else {
        return;
    };
    match pick % 8 {
        0 => drop(RangeRequest::decode(bytes).map(convert::range)),
        1 => drop(PutRequest::decode(bytes).map(convert::put)),
        2 => drop(DeleteRangeRequest::decode(bytes).map(convert::delete)),
        3 => txn(bytes),
        4 => drop(WatchRequest::decode(bytes)),
        5 => drop(LeaseGrantRequest::decode(bytes)),
        6 => drop(AlarmRequest::decode(bytes)),
        _ => drop(DowngradeRequest::decode(bytes)),
    }
});

fn txn(bytes: &[u8]) {
    let request = TxnRequest::decode(bytes).ok();
    let Some(Ok(txn)) = request.map(|request| convert::txn(request, LIMITS)) else {
        return;
    };
    let proposal = Proposal::new(RequestId::default(), UnixMs(0), &Operation::Txn(Box::new(txn)));
    let entry = proposal.stamp(ClusterTime(0));
    Command::decode(&entry).expect("a converted request is a valid command");
    quorate_fuzz::apply(&entry);
}

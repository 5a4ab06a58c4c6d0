//! The descriptions of the services and their messages.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MessageDescriptor, MethodDescriptor};
use quorate_proto::method::Method;

/// The descriptors of all services and messages.
pub(super) static DESCRIPTOR_POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("the build wrote these descriptors")
});

/// Returns the descriptor of a method, which has those of its request and response.
pub(crate) fn descriptor(method: Method) -> MethodDescriptor {
    let service = DESCRIPTOR_POOL.get_service_by_name(method.service());
    let service = service.expect("the services are generated from these descriptors");
    let found = service.methods().find(|candidate| candidate.name() == method.name());
    found.expect("the methods are generated from these descriptors")
}

/// Returns the descriptor of a method's request.
pub(super) fn input(method: Method) -> &'static MessageDescriptor {
    static INPUTS: LazyLock<[MessageDescriptor; Method::ALL.len()]> =
        LazyLock::new(|| Method::ALL.map(|method| descriptor(method).input()));
    &INPUTS[method.index()]
}

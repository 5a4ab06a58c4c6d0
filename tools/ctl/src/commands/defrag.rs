use std::time::Instant;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_client::cli::progress::Progress;
use quorate_proto::etcdserverpb::DefragmentRequest;

use super::endpoint::Targets;
use crate::context::Context;
use crate::print::duration;

pub(super) async fn run(context: &Context, targets: Targets) -> Result<(), Failure> {
    let mut failed = false;
    for endpoint in targets.endpoints(&context.client).await? {
        let progress = Progress::new(&format!("defragmenting {endpoint}"));
        let started = Instant::now();
        let done = defragment(context, &endpoint).await;
        let took = duration(started.elapsed());
        drop(progress);
        let member = format!("etcd member[{endpoint}]. took {took}");
        match done {
            Ok(()) => context.print.line(format!("Finished defragmenting {member}"))?,
            Err(failure) if failure.is_connection() => return Err(failure),
            Err(failure) => {
                failed = true;
                note!("Failed to defragment {member}. ({})", failure.text);
            }
        }
    }
    if failed { Err(Failure::exit(1)) } else { Ok(()) }
}

pub(super) async fn defragment(context: &Context, endpoint: &str) -> Result<(), Failure> {
    let member = context.client.member(endpoint)?;
    // `read` may repeat the request, which is safe here.
    member.read(DefragmentRequest {}).await?;
    Ok(())
}
